//! The fuzz targets. They share one program, because each program links the whole proxy.

mod answer;
mod chunks;
mod cluster_message;
mod config;
mod credentials;
mod datagram;
mod filter;
mod forwarded;
mod head;
mod journal;
mod ledger;
mod proxy_header;
mod push;
mod record;
mod relay_token;
mod remote_write;
mod segment;
mod snappy;
mod target;
mod transcode;
mod zstd;

/// Panics if an input breaks a claim of the target.
pub type Check = fn(&[u8]);

/// Each target under the name of its folder in `seeds`.
pub const ALL: &[(&str, Check)] = &[
    ("answer", answer::on_input),
    ("chunks", chunks::on_input),
    ("cluster_message", cluster_message::on_input),
    ("config", config::on_input),
    ("credentials", credentials::on_input),
    ("datagram", datagram::on_input),
    ("filter", filter::on_input),
    ("forwarded", forwarded::on_input),
    ("head", head::on_input),
    ("journal", journal::on_input),
    ("ledger", ledger::on_input),
    ("proxy_header", proxy_header::on_input),
    ("push", push::on_input),
    ("record", record::on_input),
    ("relay_token", relay_token::on_input),
    ("remote_write", remote_write::on_input),
    ("segment", segment::on_input),
    ("snappy", snappy::on_input),
    ("target", target::on_input),
    ("transcode", transcode::on_input),
    ("zstd", zstd::on_input),
];
