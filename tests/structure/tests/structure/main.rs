//! The source tree obeys the rules of `CONTRIBUTING.md`: no import cycles, crates in layers,
//! references that resolve, and a contract that stays compatible.

mod contract;
mod controllers;
mod cycles;
mod fuzzing;
mod layers;
mod licences;
mod logs;
mod references;
mod type_names;
mod typed_objects;
