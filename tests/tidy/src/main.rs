//! Prints the interfaces of a release, for `tests/tidy/releases/VERSION.txt`. With `--public`, it prints
//! the public Rust items, for `tests/tidy/public/VERSION.txt`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use keelson_tidy::{PROGRAMS, SHARED, flags, names, public, source};

fn main() -> Result<()> {
    let arguments: Vec<PathBuf> = std::env::args_os().skip(1).map(PathBuf::from).collect();
    if let [option, tree] = arguments.as_slice()
        && option.as_os_str() == "--public"
    {
        print!("{}", public::read(tree)?);
        return Ok(());
    }
    let [tree, bin_dir] = arguments.as_slice() else {
        bail!("usage: record-release SOURCE_TREE BIN_DIR | --public SOURCE_TREE");
    };
    for (program, directory) in PROGRAMS.iter().chain([&(SHARED, SHARED)]) {
        if !tree.join(directory).exists() {
            eprintln!("this release has no {program}");
            continue;
        }
        if *program != SHARED {
            flags::listed(bin_dir, program)?
                .iter()
                .for_each(|line| println!("command {line}"));
        }
        for (kind, name) in names::published(&source::read(&tree.join(directory))?) {
            println!("{kind} {program} {name}");
        }
    }
    Ok(())
}
