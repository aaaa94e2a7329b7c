//! Unmodified clients use real stores through the gate.

mod aws_cli;
mod bypass;
mod clusters;
mod dav;
mod dav_race;
mod documentation;
mod frameworks;
mod held;
mod lake;
mod lock_down;
mod pools;
mod s3;
