//! The settings of zstd for etcd's data.

use std::io::{self, Write};

/// The binary logarithm of the bytes in which zstd finds repetitions: 16 MiB, which it keeps in memory.
const WINDOW_LOG: u32 = 24;

/// etcd's free pages and old revisions repeat its data, megabytes apart. The usual window would send each copy.
pub(crate) fn compressor<W: Write>(to: W) -> io::Result<zstd::Encoder<'static, W>> {
    let mut encoder = zstd::Encoder::new(to, 1)?;
    encoder.long_distance_matching(true)?;
    encoder.window_log(WINDOW_LOG)?;
    Ok(encoder)
}
