//! The queue of an endpoint and its sender, on real files, before a simulated endpoint on a socket.
//! Requests are appended as a core appends them.

mod backlog;
mod child;
mod kill;
mod order;
mod outages;
mod rig;
mod sink;
