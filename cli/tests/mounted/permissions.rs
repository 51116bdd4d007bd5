//! Setuid and setgid bits change as on a local file system. The cases are in
//! `calls/permissions.py`.

crate::linux_calls::cases!("permissions":
    fallocate_clears_set_id_bits,
    writes_truncation_and_chown_clear_set_id_bits,
    every_write_removes_capabilities_from_another_mount,
    an_acl_keeps_setgid_for_group_members,
);
