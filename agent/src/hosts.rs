//! The hosts file. It maps the name of every placed slot to its address, so that clients find a
//! slot after it moved. A role's name maps to all its slots; clients try them in the order of the
//! file.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::render::Member;

/// Renders the file. `hostname` is the machine's own name, which Java resolves to `address`.
pub fn render(hostname: &str, address: &str, members: &BTreeMap<String, Vec<Member>>) -> String {
    let mut text = format!("127.0.0.1 localhost\n{address} {hostname}\n");
    for (role, members) in members {
        let mut members: Vec<&Member> = members.iter().collect();
        // The newest slot comes last, because while it starts it accepts calls but does not answer.
        members.sort_by_key(|member| member.generation);
        for member in members {
            // Simple parsers expect one name in each line. Writing into a String cannot fail.
            let _ = writeln!(text, "{0} {1}\n{0} {role}", member.address, member.name);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::durable::update_volatile;

    fn members(address: &str) -> BTreeMap<String, Vec<Member>> {
        let member = Member {
            name: "zookeeper-1".into(),
            index: 1,
            member_id: 1,
            address: address.into(),
            zone: "a".into(),
            generation: 4,
        };
        BTreeMap::from([("zookeeper".to_owned(), vec![member])])
    }

    #[test]
    fn a_moved_slot_replaces_the_file_and_an_unmoved_one_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hosts");
        let written = |address| {
            let text = render("box", "127.35.1.20", &members(address));
            update_volatile(&path, text.as_bytes()).unwrap();
            std::fs::metadata(&path).unwrap().ino()
        };
        let first = written("127.35.2.21");
        assert_eq!(written("127.35.2.21"), first);
        assert_ne!(written("127.35.3.22"), first);
        assert!(std::fs::read_to_string(&path).unwrap().contains("127.35.3.22 zookeeper-1\n"));
    }
}
