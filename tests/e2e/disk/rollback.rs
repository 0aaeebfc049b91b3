//! Disks that are restored to an earlier image: the newest data win by themselves, and going back is a command.

mod false_alarms;
mod forks;
mod guest;
mod majority;
mod memory;
mod minority;
mod observed;
mod schedule;
mod seeded;
mod silent_peer;
