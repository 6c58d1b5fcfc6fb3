//! Lets a debug build panic on request, to show how the next start copes with a bug.

/// Panics if `HIGHLANDER_PANIC_AT` names this place. Does nothing in a release build.
pub fn panic_if_planted(place: &str) {
    debug_assert!(
        std::env::var_os("HIGHLANDER_PANIC_AT").is_none_or(|it| it != place),
        "HIGHLANDER_PANIC_AT={place}"
    );
}
