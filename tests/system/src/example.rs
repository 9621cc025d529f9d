//! The role of the tutorial `docs/operating/adding-a-role.md`, with the files that the page shows.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::Context;

use crate::region::binaries;

pub const ROLE: &str = "status-page";

/// Creates `directory` with the new role and links to the `shipped` roles.
pub fn write_roles(directory: &Path, shipped: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory.join(ROLE))?;
    for role in fs::read_dir(fs::canonicalize(shipped)?)? {
        let role = role?;
        symlink(role.path(), directory.join(role.file_name()))?;
    }
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operating/adding-a-role.md");
    let page = fs::read_to_string(page)?;
    for (language, file) in [("yaml", "role.yaml"), ("jinja", "index.html.j2")] {
        let block = page.split_once(&format!("```{language}\n"));
        let text = block.and_then(|(_, rest)| Some(rest.split_once("```")?.0));
        let text = text.with_context(|| format!("the page has no {language} block"))?;
        fs::write(directory.join(ROLE).join(file), text)?;
    }
    Ok(())
}

/// Creates a directory of binaries that start regions with the new role, and returns it.
pub fn binaries_with_role(directory: &Path) -> anyhow::Result<PathBuf> {
    let shipped = fs::canonicalize(binaries()).context("the binaries are not built")?;
    let bin = directory.join("bin");
    fs::create_dir(&bin)?;
    for entry in fs::read_dir(&shipped)? {
        let (from, to) = entry.map(|entry| (entry.path(), bin.join(entry.file_name())))?;
        // No symbolic link: the binary would find the roles beside its target.
        if from.is_file() && fs::hard_link(&from, &to).is_err() {
            fs::copy(&from, &to)?;
        }
    }
    for part in ["ami", "build", "dev", "pipeline", "web"] {
        symlink(shipped.with_file_name(part), directory.join(part))?;
    }
    write_roles(&directory.join("roles"), &shipped.with_file_name("roles"))?;
    Ok(bin)
}
