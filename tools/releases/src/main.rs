//! The program that `tools/scripts/check-release-formats` builds for each release.

use std::path::Path;

use anyhow::{Context, Result, bail};
use seawall_releases::{case, kinds};

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let kind =
        |name: &str| kinds().find(|kind| kind.name == name).context("no such kind; `kinds` lists them");
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["kinds"] => kinds().for_each(|kind| println!("{}", kind.name)),
        ["write", name, dir, states] => (kind(name)?.write)(Path::new(dir), states.parse()?)?,
        ["turn", name, dir, seed] => {
            println!("{}", case::take_turns(kind(name)?, Path::new(dir), seed.parse()?)?)
        }
        _ => bail!("usage: seawall-releases kinds | write KIND DIR CRASH_STATES | turn KIND DIR SEED"),
    }
    Ok(())
}
