//! How mounts fit into a Linux host: their state, crashes of their daemons, and fstab.

mod crash;
mod fstab;
mod state;
