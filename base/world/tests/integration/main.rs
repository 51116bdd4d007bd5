//! Tests of the attributes from `macros`.

mod compile_once;
mod virtual_time;
