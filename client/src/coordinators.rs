//! Finds the current coordinators of a cluster, and follows changes of their membership.

pub mod directory;
pub mod follower;
pub mod members_file;
pub mod survey;
