//! The dialog with the user: [`output`], a [`question`] to confirm, and the input of a [`secret`].

pub(crate) mod output;
pub(crate) mod question;
pub(crate) mod secret;
