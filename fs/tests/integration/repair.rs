//! The repair: each kind of damage is injected, repaired and checked, and all files are compared.

mod damage;
mod disk;
mod fixture;
mod quotas;
mod safety;
