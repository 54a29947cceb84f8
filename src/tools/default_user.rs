//! [`DefaultUser`]: how clients can log in as a server's default user, for the doctors.
//!
//! `requirepass` does not show this, because a `user default` line, an ACL file or ACL SETUSER overrides it.

use sha2::{Digest, Sha256};

use super::cli::reply::Reply;

pub const ADVICE: &str = "ACL SETUSER default resetpass >PASSWORD and CONFIG SET requirepass PASSWORD, then \
                          CONFIG REWRITE, or ACL SAVE with an aclfile";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultUser {
    /// The user needs no password, and `requirepass` is not set.
    NoPassword,
    NoPasswordDespiteRequirepass,
    AcceptsRequirepass,
    RejectsRequirepass,
    /// The user is disabled, or has a password while `requirepass` is not set.
    ProtectedByAcl,
    /// The doctor may not run ACL GETUSER.
    Denied,
}

impl DefaultUser {
    /// Queries a server through `call`. Returns `None` if it lacks the commands, as before Redis 6, or denies CONFIG GET.
    pub fn query(mut call: impl FnMut([&str; 3]) -> Option<Reply>) -> Option<DefaultUser> {
        let setting = call(["CONFIG", "GET", "requirepass"])?;
        let password = setting.field("requirepass")?.text()?;
        let user = call(["ACL", "GETUSER", "default"])?;
        if let Some(error) = user.error() {
            return error.starts_with(b"NOPERM").then_some(DefaultUser::Denied);
        }
        let (flags, hashes) = (user.field("flags")?, user.field("passwords")?);
        let has = |list: &Reply, word: &str| list.elements().iter().any(|item| item.text() == Some(word.as_bytes()));
        let hash: String = Sha256::digest(password).iter().map(|byte| format!("{byte:02x}")).collect();
        Some(match (has(flags, "nopass"), password.is_empty()) {
            _ if has(flags, "off") => DefaultUser::ProtectedByAcl,
            (true, true) => DefaultUser::NoPassword,
            (true, false) => DefaultUser::NoPasswordDespiteRequirepass,
            (false, true) => DefaultUser::ProtectedByAcl,
            (false, false) if has(hashes, &hash) => DefaultUser::AcceptsRequirepass,
            (false, false) => DefaultUser::RejectsRequirepass,
        })
    }

    /// Returns the finding if `requirepass` is set but has no effect.
    pub fn ignored_password(self) -> Option<&'static str> {
        match self {
            DefaultUser::NoPasswordDespiteRequirepass => {
                Some("requirepass has no effect, because ACL rules override it: clients need no password")
            }
            DefaultUser::RejectsRequirepass => {
                Some("requirepass has no effect, because ACL rules override it: the default user does not accept it")
            }
            _ => None,
        }
    }
}
