mod documents;
mod fixtures;
mod fuzz;
mod services;
mod stand_in;
