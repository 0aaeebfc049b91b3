//! Installs, upgrades, takes back and uninstalls the charts of the configuration with the real Helm.
//!
//! Helm reaches Kubernetes only through `proxy`, which gives it Muster's own records of a release, and holds back deletions
//! that lose data. All state is in Kubernetes (`store`), so another leader goes on where the last one has stopped.

mod archive;
mod attempt;
mod definitions;
mod diff;
mod guard;
mod history;
mod inputs;
mod ledger;
mod live;
mod objects;
mod preview;
mod process;
mod proxy;
mod reason;
mod record;
mod release;
mod report;
mod schemas;
mod step;
mod store;

pub use self::attempt::reconcile;
pub use self::diff::{FieldChange, of_values as changed_values};
pub use self::guard::Loss;
pub use self::inputs::{ChartAccess, ChartInputs, Helm};
pub use self::preview::{Action, ObjectChange, Preview, PreviewScope, preview};
pub use self::report::{ChartProblem, ChartReport, ChartState};
pub use self::store::record_consent;
