//! Fixed keys for `HashMap`, so that an input takes the same branches in every process.
//!
//! libFuzzer picks its next inputs by the branches taken. With random keys, two runs with one seed
//! would try different inputs, and a quick run could fail by chance.

#![allow(unsafe_code)]

/// Replaces the C library's function. The standard library links it weakly for this purpose.
///
/// # Safety
/// `buffer` must have room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    // SAFETY: the caller has promised the room.
    unsafe { buffer.write_bytes(0x5a, length) };
    length.cast_signed()
}
