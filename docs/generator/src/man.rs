//! Renders a man page for each command and subcommand, such as `vpctl-jobs-list.1`.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

/// Writes the pages of the binaries that people call. It creates the directory if necessary.
pub fn write_all(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    for binary in [vpctl::command(), vp_transcode::cli::command()] {
        let mut binary = binary.disable_help_subcommand(true);
        // This gives the subcommands their full names.
        binary.build();
        write_with_subcommands(&binary, binary.get_name(), directory)?;
    }
    Ok(())
}

fn write_with_subcommands(command: &Command, binary: &str, directory: &Path) -> io::Result<()> {
    let without_notes = command.clone().after_help(None);
    let man = Man::new(without_notes).source(concat!("vp ", env!("CARGO_PKG_VERSION")));
    let mut file = fs::File::create(directory.join(man.get_filename()))?;
    man.render(&mut file)?;

    let mut footer = Roff::new();
    // clap_mangen would join the lines of these notes, which have lists and tables.
    if let Some(notes) = command.get_after_help() {
        footer.control("SH", ["NOTES"]).control("nf", []);
        for line in notes.to_string().lines() {
            footer.text([roman(line)]);
        }
        footer.control("fi", []);
    }
    if command.get_name() != binary {
        footer.control("SH", ["SEE ALSO"]).text([bold(binary), roman("(1)")]);
    }
    footer.to_writer(&mut file)?;

    for subcommand in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        write_with_subcommands(subcommand, binary, directory)?;
    }
    Ok(())
}
