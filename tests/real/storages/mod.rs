//! The proxy, `verify` and `repair` before a real Cortex and a real Thanos: `.ci/long storages`.
//!
//! Debian packages neither program, so `.ci/install` can't bring them. The variables `CORTEX` and
//! `THANOS` name them, and the tests are ignored unless asked for. A test's name begins with the
//! program that it needs, and `.ci/long` selects by that.
//!
//! | file | job |
//! |---|---|
//! | `cortex.rs`, `thanos.rs` | start the programs, and set their limits |
//! | `tenant.rs` | writes to one tenant of either, and reads it back |
//! | `command.rs` | runs `verify` and `repair` on a tenant |
//! | `live.rs` | a real pair that scrapes, and writes through the proxy |
//! | `history.rs` | a real pair that is given its last hour, for `repair` |
//! | `gaps.rs` | measures what a tenant lacks |
//! | `failover.rs`, `restart.rs`, `limits.rs`, `repair.rs` | the scenes |

mod command;
mod cortex;
mod failover;
mod gaps;
mod history;
mod limits;
mod live;
mod repair;
mod restart;
mod tenant;
mod thanos;

use std::path::PathBuf;

/// Returns the program that this environment variable names.
fn program_of(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable).map(PathBuf::from).filter(|it| it.is_file());
    let path = path.unwrap_or_else(|| panic!("{variable} names no program: see .ci/long"));
    // The program is started in the test's directory.
    std::path::absolute(path).expect("the working directory exists")
}
