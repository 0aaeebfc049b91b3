//! The effect of a key on the model. The keys are those of k9s, as far as it has the action.

use std::ops::ControlFlow;

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::model::Model;
use super::navigation::{Extent, Order, Page, Prompt};

/// The pages of the digits from 1 on, with the words of their commands. A beginning of a word is enough.
const PAGES: [(Page, &str); 5] = [
    (Page::Cluster, "nodes"),
    (Page::Conditions, "conditions"),
    (Page::Rollout, "rollouts"),
    (Page::Events, "events"),
    (Page::Charts, "charts"),
];

/// Applies a key. A break ends the dashboard.
pub(super) fn on_key(model: &mut Model, key: KeyEvent, extent: Extent) -> ControlFlow<()> {
    model.navigation.notice = None;
    let code = match key.code {
        code if !key.modifiers.contains(KeyModifiers::CONTROL) => code,
        KeyCode::Char('c') => return ControlFlow::Break(()),
        KeyCode::Char('f') => KeyCode::PageDown,
        KeyCode::Char('b') => KeyCode::PageUp,
        KeyCode::Char('h') => KeyCode::Backspace,
        KeyCode::Char('j') => KeyCode::Enter,
        _ => return ControlFlow::Continue(()),
    };
    if let Some(prompt) = model.navigation.prompt.take() {
        return on_prompt_key(model, prompt, code);
    }
    let page = model.navigation.current.page;
    match code {
        KeyCode::Char('q') if page == Page::Cluster => return ControlFlow::Break(()),
        KeyCode::Esc if !model.navigation.current.filter.0.is_empty() => {
            model.navigation.current.filter.0.clear();
            model.navigation.current.position = 0;
        }
        KeyCode::Char('?') if page != Page::Help => model.navigation.open(Page::Help),
        KeyCode::Esc | KeyCode::Char('q' | '?') => _ = model.back(),
        KeyCode::Char('/') if !matches!(page, Page::Node | Page::Help) => {
            model.navigation.prompt = Some(Prompt::Filter);
        }
        KeyCode::Char(':') => model.navigation.prompt = Some(Prompt::Command(String::new())),
        KeyCode::Char(digit @ '1'..='5') => {
            let pages = ('1'..).zip(PAGES).filter(|(key, _)| *key == digit);
            pages.for_each(|(_, (page, _))| go_to(model, page));
        }
        KeyCode::Char('N') => sort(model, Order::Name),
        KeyCode::Char('C') => sort(model, Order::Cpu),
        KeyCode::Char('M') => sort(model, Order::Memory),
        KeyCode::Char('j') | KeyCode::Down => scroll(model, extent, true, 1),
        KeyCode::Char('k') | KeyCode::Up => scroll(model, extent, false, 1),
        KeyCode::PageDown => scroll(model, extent, true, extent.height.max(1)),
        KeyCode::PageUp => scroll(model, extent, false, extent.height.max(1)),
        KeyCode::Char('G') | KeyCode::End => scroll(model, extent, true, usize::MAX),
        KeyCode::Char('g') | KeyCode::Home => scroll(model, extent, false, usize::MAX),
        code => _ = on_page_key(model, code),
    }
    ControlFlow::Continue(())
}

/// Applies a key that only some pages have. Returns `None` if it has no effect.
fn on_page_key(model: &mut Model, code: KeyCode) -> Option<()> {
    match (model.navigation.current.page, code) {
        (Page::Cluster, KeyCode::Enter | KeyCode::Char('d' | 'l')) => {
            let (rows, cursor) = model.listed_nodes();
            let name = rows.get(cursor)?.name.clone();
            if code == KeyCode::Char('l') {
                model.open_log(name, "musterd".to_owned());
            } else {
                model.open_node(name);
            }
        }
        (Page::Node, KeyCode::Enter | KeyCode::Char('l')) => {
            let node = model.node.as_ref()?;
            let unit = node.units().get(model.navigation.current.position).or(node.units().last());
            let unit = unit.map_or("musterd", |unit| unit.name.as_str()).to_owned();
            model.open_log(node.name.clone(), unit);
        }
        (Page::Node, KeyCode::Char('p')) => model.navigation.open(Page::Processes),
        (Page::Log, KeyCode::Char('w')) => model.log.as_mut()?.wraps ^= true,
        (Page::Log, KeyCode::Char('s')) => {
            model.log.as_mut()?.is_paused ^= true;
            model.navigation.current.position = 0;
        }
        _ => return None,
    }
    Some(())
}

fn on_prompt_key(model: &mut Model, mut prompt: Prompt, code: KeyCode) -> ControlFlow<()> {
    let place = &mut model.navigation.current;
    let text = match &mut prompt {
        Prompt::Filter => {
            place.position = 0;
            &mut place.filter.0
        }
        Prompt::Command(text) if code == KeyCode::Enter => return run_command(model, text.trim()),
        Prompt::Command(text) => text,
    };
    match code {
        KeyCode::Char(typed) => text.push(typed),
        KeyCode::Backspace => _ = text.pop(),
        KeyCode::Esc => text.clear(),
        _ => {}
    }
    if !matches!(code, KeyCode::Enter | KeyCode::Esc) {
        model.navigation.prompt = Some(prompt);
    }
    ControlFlow::Continue(())
}

fn run_command(model: &mut Model, word: &str) -> ControlFlow<()> {
    match PAGES.iter().find(|(_, name)| name.starts_with(word)) {
        _ if word.is_empty() => {}
        _ if ["q", "q!", "quit"].contains(&word) => return ControlFlow::Break(()),
        _ if model.row(word).is_some() => {
            go_to(model, Page::Cluster);
            model.open_node(word.to_owned());
        }
        Some((page, _)) => go_to(model, *page),
        None => {
            let known = "nodes, conditions, rollout, events, charts, quit, or a node's name";
            model.navigation.notice = Some(format!("unknown; try {known}"));
        }
    }
    ControlFlow::Continue(())
}

fn go_to(model: &mut Model, page: Page) {
    while model.back() {}
    if page != Page::Cluster {
        model.navigation.open(page);
    }
}

/// The same key again returns to the usual order.
fn sort(model: &mut Model, order: Order) {
    let current = &mut model.navigation.order;
    *current = if *current == order { Order::Usual } else { order };
}

fn scroll(model: &mut Model, extent: Extent, is_down: bool, steps: usize) {
    let moved = |from: usize, grows: bool, last: usize| {
        let from = from.min(last);
        if grows { from.saturating_add(steps).min(last) } else { from.saturating_sub(steps) }
    };
    if model.navigation.current.page == Page::Cluster {
        let (rows, cursor) = model.listed_nodes();
        let row = rows.get(moved(cursor, is_down, rows.len().saturating_sub(1)));
        model.navigation.selected = row.map(|row| row.name.clone());
        return;
    }
    let place = &mut model.navigation.current;
    match &mut model.log {
        // Its position counts from the end.
        Some(log) if place.page == Page::Log => {
            place.position = moved(place.position, !is_down, extent.last);
            log.is_paused = place.position > 0;
        }
        _ => place.position = moved(place.position, is_down, extent.last),
    }
}
