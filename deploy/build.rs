//! Lists the files `roles/*/role.yaml` for `src/roles.rs`, so that an operator's own are included.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=../roles");

    let mut roles = Vec::new();
    for entry in fs::read_dir("../roles")? {
        let entry = entry?;
        let file = entry.path().join("role.yaml");
        if file.is_file() {
            let name = entry.file_name().to_string_lossy().into_owned();
            roles.push((name, fs::read_to_string(file)?));
        }
    }

    // The order of a directory's entries varies, but the build must be reproducible.
    roles.sort();
    fs::write(Path::new(&env::var("OUT_DIR")?).join("roles.rs"), format!("&{roles:?}"))?;
    Ok(())
}
