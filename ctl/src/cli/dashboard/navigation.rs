//! The user's place in the dashboard: open pages, cursors, filters and the prompt.

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Page {
    #[default]
    Cluster,
    Conditions,
    Rollout,
    Events,
    Charts,
    Node,
    Processes,
    Log,
    Help,
}

/// An open page.
#[derive(Debug, Default)]
pub(super) struct Place {
    pub(super) page: Page,
    /// The selected unit, the first line that is shown, or the lines of a log below the screen.
    pub(super) position: usize,
    pub(super) filter: Filter,
}

/// Selects the lines with a text, in either case of ASCII; after `!`, those without it.
#[derive(Debug, Default)]
pub(super) struct Filter(pub(super) String);

impl Filter {
    pub(super) fn matches(&self, text: &str) -> bool {
        let has = |part: &str| text.to_ascii_lowercase().contains(&part.to_ascii_lowercase());
        match self.0.strip_prefix('!') {
            Some(part) => part.is_empty() || !has(part),
            None => self.0.is_empty() || has(&self.0),
        }
    }
}

/// The line that is being typed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Prompt {
    /// Edits the filter of the page.
    Filter,
    Command(String),
}

/// The order of nodes and of processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Order {
    /// Nodes by role and name, processes by CPU.
    #[default]
    Usual,
    Name,
    Cpu,
    Memory,
}

/// The range of movement on the page that was drawn last.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Extent {
    /// The highest position.
    pub(super) last: usize,
    /// Positions on one screen.
    pub(super) height: usize,
}

#[derive(Debug, Default)]
pub(super) struct Navigation {
    pub(super) current: Place,
    /// The pages to return to. The first one is the cluster.
    pub(super) below: Vec<Place>,
    /// Name of the node under the cursor, so that the cursor follows it when the order changes.
    pub(super) selected: Option<String>,
    pub(super) order: Order,
    pub(super) prompt: Option<Prompt>,
    /// A message until the next key.
    pub(super) notice: Option<String>,
}

impl Navigation {
    pub(super) fn open(&mut self, page: Page) {
        let place = Place { page, ..Place::default() };
        self.below.push(std::mem::replace(&mut self.current, place));
    }

    /// Returns false on the first page.
    pub(super) fn back(&mut self) -> bool {
        self.below.pop().map(|place| self.current = place).is_some()
    }

    pub(super) fn place_mut(&mut self, page: Page) -> Option<&mut Place> {
        self.below.iter_mut().chain([&mut self.current]).find(|place| place.page == page)
    }
}
