//! Requests that wait until the coordinator has time to list their series. Hand-overs pass them.
//!
//! Censuses and surveys have a bound each. A survey must not crowd a census out: nothing that is held of a new source is
//! released before its census has ended.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::limits::{LISTED_REQUESTS_MAX, SURVEYED_REQUESTS_MAX};
use crate::election::group_state::GroupState;
use crate::election::source::SourceId;
use crate::wire::remote_write::write_request::WriteRequest;

pub struct ListedRequest {
    pub group: Arc<GroupState>,
    pub source: SourceId,
    pub request: WriteRequest,
    pub is_surveyed: bool,
}

#[derive(Default)]
pub struct ListingBacklog {
    waiting: VecDeque<ListedRequest>,
    surveyed: usize,
}

impl ListingBacklog {
    /// Without room the request is passed over. A census waits for its series to come again, a survey fails.
    pub fn push(&mut self, listed: ListedRequest) {
        match listed.is_surveyed {
            true if self.surveyed >= SURVEYED_REQUESTS_MAX => listed.group.marks.on_passed_survey(),
            false if self.waiting.len() - self.surveyed >= LISTED_REQUESTS_MAX => {}
            is_surveyed => {
                self.surveyed += usize::from(is_surveyed);
                self.waiting.push_back(listed);
            }
        }
    }

    pub fn pop(&mut self) -> Option<ListedRequest> {
        let listed = self.waiting.pop_front()?;
        self.surveyed -= usize::from(listed.is_surveyed);
        Some(listed)
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::group_state::GroupRegistry;
    use crate::election::source::{GroupName, SourceName, Weight};
    use crate::wire::remote_write::protocol::Protocol;

    #[test]
    fn a_census_has_room_however_much_waits_for_a_survey() {
        let (name, address) = (SourceName::Named((*b"a").into()), ([10, 0, 0, 1], 1).into());
        let attached =
            GroupRegistry::new(1, 10).attach(&GroupName::default(), &name, Weight(0), address);
        let (group, source) = attached.expect("there is room");
        let mut backlog = ListingBacklog::default();
        for order in [[true, false], [false, true]] {
            for is_surveyed in order {
                for _ in 0..=SURVEYED_REQUESTS_MAX {
                    let request = WriteRequest::new(vec![0], 0, Protocol::V1);
                    backlog.push(ListedRequest {
                        group: group.clone(),
                        source: source.id,
                        request,
                        is_surveyed,
                    });
                }
                assert_eq!(group.marks.take_passed_survey(), is_surveyed);
            }
            let (surveyed, listed): (Vec<_>, Vec<_>) =
                std::iter::from_fn(|| backlog.pop()).partition(|it| it.is_surveyed);
            assert_eq!(
                (surveyed.len(), listed.len()),
                (SURVEYED_REQUESTS_MAX, LISTED_REQUESTS_MAX)
            );
        }
    }
}
