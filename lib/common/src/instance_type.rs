//! Sizes of common EC2 instance types (EC2 User Guide). A local instance needs them, because it
//! would measure its host. On AWS, other types work too, since the agent then measures its machine.

/// The families that [`size`] knows.
pub const FAMILIES: &str = "t3, t3a, c5, c6i, c7a, c7i, c7i-flex, m5, m6i, m7a, m7i, m7i-flex, r6i";

/// The size of an instance, for templates and the planner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    pub vcpus: u32,
    pub memory_mib: u32,
}

/// Size of an instance type; `None` if the type is not known.
pub fn size(instance_type: &str) -> Option<Size> {
    let (family, size) = instance_type.split_once('.')?;
    // These have the sizes of the family without the suffix.
    let family = if matches!(family, "c7i-flex" | "m7i-flex") { &family[..3] } else { family };
    let vcpus = match size {
        "nano" | "micro" | "small" | "medium" | "large" => 2,
        "xlarge" => 4,
        "2xlarge" => 8,
        "4xlarge" => 16,
        _ => return None,
    };
    let memory_mib = match (family, size) {
        ("t3" | "t3a", "nano") => 512,
        ("t3" | "t3a", "micro") => 1024,
        ("t3" | "t3a", "small") => 2048,
        ("t3" | "t3a", "medium") => 4096,
        ("t3" | "t3a", "large" | "xlarge" | "2xlarge") => vcpus * 4096,
        ("c5" | "c6i" | "c7a" | "c7i", "large" | "xlarge" | "2xlarge" | "4xlarge") => vcpus * 2048,
        ("m5" | "m6i" | "m7a" | "m7i", "large" | "xlarge" | "2xlarge" | "4xlarge") => vcpus * 4096,
        ("r6i", "large" | "xlarge" | "2xlarge" | "4xlarge") => vcpus * 8192,
        _ => return None,
    };
    Some(Size { vcpus, memory_mib })
}
