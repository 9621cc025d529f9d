//! Ports and components that the shipped roles need.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use vp_common::role::{self, Role};

/// Begin of a path in the components' directory, in the files of a role.
const COMPONENTS: &str = "{{ components }}/";

/// Needs of all roles of a catalogue.
#[derive(Debug, Default)]
pub(super) struct Needs {
    /// Port on an instance → the role that listens there.
    pub ports: BTreeMap<u16, String>,
    /// Paths below the components' directory.
    pub components: BTreeSet<String>,
}

/// Reads every role below `directory`, except those that run only on machines: a machine's image
/// has their components, and each machine has its own ports. The check of the spec reports an
/// invalid `role.yaml`.
pub(super) fn needs(directory: &Path) -> std::io::Result<Needs> {
    let mut needs = Needs::default();
    for (name, path) in role::files(directory)? {
        if let Ok(role) = vp_common::parse_yaml::<Role>(&std::fs::read_to_string(path)?) {
            if role.machine {
                continue;
            }
            needs.ports.extend(role.ports.into_values().map(|port| (port, name.clone())));
        }
        for file in std::fs::read_dir(directory.join(name))? {
            let path = file?.path();
            if path.is_file() {
                needs
                    .components
                    .extend(components(&String::from_utf8_lossy(&std::fs::read(path)?)));
            }
        }
    }
    Ok(needs)
}

fn components(text: &str) -> Vec<String> {
    let beyond = |c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c);
    let paths = text.split(COMPONENTS).skip(1).filter_map(|rest| rest.split(beyond).next());
    paths.map(|path| path.trim_end_matches('/').to_owned()).collect()
}
