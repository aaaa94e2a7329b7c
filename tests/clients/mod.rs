//! Unmodified S3 and WebDAV clients use real stores through the gate.

#[cfg(feature = "demo")]
mod aws_cli;
mod bypass;
mod dav;
mod dav_race;
#[cfg(feature = "demo")]
mod documentation;
#[cfg(feature = "demo")]
mod first_steps;
mod held;
mod lake;
mod lock_down;
mod pools;
#[cfg(feature = "demo")]
mod s3;
