//! The roles of this release. Their files are compiled in, because a deployment is planned before
//! any coordinator of the release can be asked.

use std::path::Path;

use vp_catalogue::{Catalogue, CatalogueError};
use vp_common::role::Role;
use vp_common::user_data::SpecFile;

/// The name and the `role.yaml` of each directory in `roles/`, as `build.rs` has listed them.
const ROLES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/roles.rs"));

/// Returns the catalogue that the image of this release has.
pub fn parse_catalogue() -> Result<Catalogue, CatalogueError> {
    let mut catalogue = Catalogue::new();
    for (name, text) in ROLES {
        let path = Path::new("roles").join(name).join("role.yaml");
        let role =
            vp_common::parse_yaml(text).map_err(|reason| CatalogueError::Bad { path, reason })?;
        catalogue.insert((*name).to_owned(), role);
    }
    Ok(catalogue)
}

fn find_role(name: &str) -> Option<Role> {
    let (_, text) = ROLES.iter().find(|(shipped, _)| *shipped == name)?;
    vp_common::parse_yaml(text).ok()
}

/// Returns the memory for one slot of each role that the spec runs on one of [`crate::GROUPS`].
pub fn sum_role_memory_mib(spec: &SpecFile, group: &str) -> u32 {
    let roles = spec.roles.keys().filter_map(|name| find_role(name));
    let of_group = roles.filter(|role| role.group.as_str() == group);
    of_group.filter_map(|role| role.resources).map(|resources| resources.memory_mib).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, GROUPS};

    #[test]
    fn a_worker_may_use_twice_its_reservation_if_that_is_more_than_its_share() {
        assert_eq!(find_role("spark-worker").unwrap().memory_limit_mib(2048), 2800);
    }

    #[test]
    fn every_role_of_a_configuration_is_counted() {
        for (text, core_mib) in [("", 2600), ("live: true", 2800), ("kubernetes: false", 1870)] {
            let spec = Config::parse(text).unwrap().spec();
            assert_eq!(GROUPS.map(|group| sum_role_memory_mib(&spec, group)), [0, core_mib, 1400]);
        }
    }
}
