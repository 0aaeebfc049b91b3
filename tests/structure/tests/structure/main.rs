//! The source tree obeys the rules of `CONTRIBUTING.md`: no import cycles, crates in layers, sizes,
//! prose, references that resolve, and a contract that stays compatible.

mod contract;
mod cycles;
mod defects;
mod fuzzing;
mod layers;
mod licences;
mod prose;
mod references;
mod type_names;
