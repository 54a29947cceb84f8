//! Tests the whole table of directives. The unit tests of `redstart_store` cannot see the directives of the modules.

mod shipped;
mod table;
