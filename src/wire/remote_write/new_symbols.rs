//! The table of symbols of a version 2.0 message that is being written.

use foldhash::HashMap;

use super::label_text::LabelText;
use super::labels::REQUEST_SYMBOL;
use super::protobuf::put_bytes;

#[derive(Debug, Default)]
pub(super) struct NewSymbols<'m> {
    numbers: HashMap<LabelText<'m>, u64>,
    /// The symbols as fields of the message.
    pub fields: Vec<u8>,
}

impl<'m> NewSymbols<'m> {
    /// Returns a text's number, and appends the text if it is new. The protocol wants the empty one first.
    pub fn number(&mut self, text: LabelText<'m>) -> u64 {
        if self.numbers.is_empty() && !text.is_empty() {
            self.number(LabelText::OfMessage(b""));
        }
        let next = self.numbers.len() as u64;
        *self.numbers.entry(text).or_insert_with_key(|text| {
            put_bytes(&mut self.fields, REQUEST_SYMBOL, text);
            next
        })
    }
}
