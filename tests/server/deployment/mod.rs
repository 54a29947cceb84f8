//! Installation, the container, and the procedures of the manual.

mod backup_job;
mod commit;
mod container;
mod install;
mod instances;
mod manual;
mod seccomp;
mod standalone_admin;
