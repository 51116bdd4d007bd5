//! Validated absolute paths of registry nodes, such as `/` and `/a/b`.

use std::fmt;

/// The path of a node of the registry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodePath(String);

/// Why a string is not a valid path.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadPath {
    /// The path does not start with a slash.
    #[error("a registry path must start with `/`")]
    Relative,
    /// A component is empty, `.` or `..`, or the path ends with a slash.
    #[error("a registry path component must not be empty, `.` or `..`")]
    Part,
    /// A component contains a control character.
    #[error("a registry path must not contain control characters")]
    Control,
    /// The path exceeds `NodePath::MAX_LEN`, or a component exceeds
    /// `NodePath::MAX_COMPONENT_LEN`.
    #[error("a registry path is limited to 1024 bytes, and each component to 255")]
    TooLong,
}

impl NodePath {
    /// The maximum length of a path, in bytes.
    pub(crate) const MAX_LEN: usize = 1024;
    /// The maximum length of one component, in bytes.
    pub(crate) const MAX_COMPONENT_LEN: usize = 255;

    /// Parses a path.
    ///
    /// # Errors
    /// If `text` is not a valid path.
    pub fn new(text: impl Into<String>) -> Result<Self, BadPath> {
        let text = text.into();
        let Some(rest) = text.strip_prefix('/') else { return Err(BadPath::Relative) };
        if text.len() > Self::MAX_LEN {
            return Err(BadPath::TooLong);
        }
        if !rest.is_empty() {
            for component in rest.split('/') {
                if component.is_empty() || component == "." || component == ".." {
                    return Err(BadPath::Part);
                }
                if component.len() > Self::MAX_COMPONENT_LEN {
                    return Err(BadPath::TooLong);
                }
                if component.chars().any(char::is_control) {
                    return Err(BadPath::Control);
                }
            }
        }
        Ok(Self(text))
    }

    /// `/`.
    #[must_use]
    pub fn root() -> Self {
        Self("/".to_owned())
    }

    /// The path of the child `name`.
    ///
    /// # Errors
    /// If `name` is not a valid component or the result is too long.
    pub fn child(&self, name: &str) -> Result<Self, BadPath> {
        if name.contains('/') {
            return Err(BadPath::Part);
        }
        let parent = if self.0 == "/" { "" } else { &self.0 };
        Self::new(format!("{parent}/{name}"))
    }

    /// The parent's path, or `None` for the root.
    #[must_use]
    pub fn parent(&self) -> Option<Self> {
        match self.0.rsplit_once('/')? {
            ("", "") => None,
            ("", _) => Some(Self::root()),
            (parent, _) => Some(Self(parent.to_owned())),
        }
    }

    /// The last component; empty for the root.
    #[must_use]
    pub fn name(&self) -> &str {
        self.0.rsplit_once('/').map_or("", |(_, name)| name)
    }

    /// The whole path.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether `other` is this node or one of its descendants.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        self.0 == "/"
            || other.0.strip_prefix(&self.0).is_some_and(|r| r.is_empty() || r.starts_with('/'))
    }
}

impl fmt::Display for NodePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::{BadPath, NodePath};

    #[test]
    fn paths_are_validated() {
        for good in ["/", "/a", "/a/b c/d.e", "/mounts/17"] {
            assert_eq!(NodePath::new(good).unwrap().as_str(), good);
        }
        let bad = [
            ("", BadPath::Relative),
            ("a", BadPath::Relative),
            ("/a/", BadPath::Part),
            ("//a", BadPath::Part),
            ("/a/../b", BadPath::Part),
            ("/a\n", BadPath::Control),
        ];
        for (text, why) in bad {
            assert_eq!(NodePath::new(text), Err(why), "{text:?}");
        }
        assert_eq!(NodePath::new(format!("/{}", "x".repeat(256))), Err(BadPath::TooLong));
    }

    #[test]
    fn parent_child_and_descendants() {
        let path = NodePath::new("/a/b").unwrap();
        assert_eq!(path.parent(), NodePath::new("/a").ok());
        assert_eq!(path.parent().unwrap().parent(), Some(NodePath::root()));
        assert_eq!(NodePath::root().parent(), None);
        assert_eq!(NodePath::root().child("a").unwrap().child("b").unwrap(), path);
        assert_eq!(path.name(), "b");
        assert!(NodePath::new("/a").unwrap().contains(&path));
        assert!(!NodePath::new("/a/bc").unwrap().contains(&path));
        assert!(!path.contains(&NodePath::new("/a/bc").unwrap()));
        assert!(path.child("x/y").is_err());
    }
}
