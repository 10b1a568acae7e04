//! The dialog with the user: [`output`], a [`question`] to confirm, and the input of a [`secret`].

pub mod output;
pub mod question;
pub mod secret;
