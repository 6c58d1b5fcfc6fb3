//! Records of the journal, with any bytes that a disk or another node may bring.
//!
//! Claim, for any fields behind a right checksum: a record that was read is read alike after it was written again.

use highlander::journal::record::{COPY_SALT, Records};
use highlander::wire::remote_write::write_request::digest_of;

pub fn on_input(fields: &[u8]) {
    Records::of(fields, COPY_SALT).for_each(drop);
    let checksum = COPY_SALT.checksum_of_request(0, fields, digest_of(b"body"));
    let lengths = [fields.len() as u32, 4].map(u32::to_be_bytes);
    let bytes = [lengths.as_flattened(), &checksum.to_be_bytes(), fields, b"body"].concat();
    let Some(record) = Records::of(&bytes, COPY_SALT).next() else { return };
    let mut again = Vec::new();
    record.put_without_body(COPY_SALT, &mut again);
    again.extend_from_slice(record.content.body);
    assert_eq!(Records::of(&again, COPY_SALT).collect::<Vec<_>>(), [record]);
}
