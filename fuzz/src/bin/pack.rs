//! `pack DIR`: writes the files of a store to standard output as one input of `recover_directory`.

use std::env;
use std::io::{self, Write};
use std::path::Path;

fn main() -> io::Result<()> {
    let dir = env::args_os().nth(1).ok_or_else(|| io::Error::other("usage: pack DIR"))?;
    let files = Vec::from_iter(seawall_fuzz::seeds::read_tree(Path::new(&dir)));
    io::stdout().write_all(&seawall_fuzz::pack::pack(&files))
}
