//! A label's name or value on its way through relabelling.

use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;

#[derive(Clone, Debug)]
pub enum LabelText<'m> {
    OfMessage(&'m [u8]),
    /// A rule has made it, and gives it to many series.
    Shared(Rc<[u8]>),
}

impl Deref for LabelText<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            LabelText::OfMessage(text) => text,
            LabelText::Shared(text) => text,
        }
    }
}

impl<'m> From<&'m [u8]> for LabelText<'m> {
    fn from(text: &'m [u8]) -> LabelText<'m> {
        LabelText::OfMessage(text)
    }
}

impl From<Rc<[u8]>> for LabelText<'_> {
    fn from(text: Rc<[u8]>) -> Self {
        LabelText::Shared(text)
    }
}

impl PartialEq for LabelText<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for LabelText<'_> {}

impl Hash for LabelText<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(self);
    }
}
