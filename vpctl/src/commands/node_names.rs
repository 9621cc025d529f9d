//! Finds the node that an operator means.

use vp_proto::status::ClusterStatus;

use crate::failure::Failure;

/// Finds a node by its id, an unambiguous prefix of it, or its address.
pub fn find_node(status: &ClusterStatus, name: &str) -> Result<String, Failure> {
    if let Some(node) =
        status.nodes.iter().find(|node| node.instance == name || node.address == name)
    {
        return Ok(node.instance.clone());
    }

    let mut matches =
        status.nodes.iter().filter(|node| !name.is_empty() && node.instance.starts_with(name));
    match (matches.next(), matches.next()) {
        (Some(node), None) => Ok(node.instance.clone()),
        (Some(_), Some(_)) => Err(Failure::Usage(format!(
            "the ids of several nodes begin with {name:?}: use a longer prefix"
        ))),
        _ => Err(Failure::missing("node", name, "vpctl nodes")),
    }
}

#[cfg(test)]
mod tests {
    use vp_proto::status::NodeStatus;

    use super::*;

    #[test]
    fn a_node_is_found_by_id_unique_prefix_or_address() {
        let node = |id: &str, address: &str| NodeStatus {
            instance: id.to_owned(),
            address: address.to_owned(),
            ..Default::default()
        };
        let status = ClusterStatus {
            nodes: vec![node("i-0ab", "127.38.1.20"), node("i-0cd", "127.38.1.21")],
            ..Default::default()
        };
        for name in ["i-0ab", "i-0a", "127.38.1.20"] {
            assert_eq!(find_node(&status, name).expect(name), "i-0ab");
        }
        assert_eq!(
            find_node(&status, "i-0").expect_err("two ids have this prefix").exit_code(),
            64
        );
        assert_eq!(find_node(&status, "").expect_err("no name").exit_code(), 1);
        assert_eq!(find_node(&status, "i-9").expect_err("no such node").exit_code(), 1);
    }
}
