//! Draws the model. Pure: the same model and size give the same screen.

mod charts;
mod cluster;
mod frame;
mod log;
mod node;
mod sections;
mod text;

use muster_types::text::is_safe;
use ratatui::Frame;
use ratatui::layout::Rect;
use ratatui::style::Color;
use ratatui::widgets::Paragraph;

use self::text::Section;
use super::model::Model;
use super::navigation::{Extent, Page};

/// Draws the current page, and returns its range of movement.
pub(super) fn draw(model: &Model, has_color: bool, frame: &mut Frame<'_>) -> Extent {
    let area = frame.area();
    let header = frame::header(model, area.width);
    let [top, body, bottom] = text::stack(area, [header.len(), usize::MAX, 1]);
    frame.render_widget(Paragraph::new(header), top);
    frame.render_widget(frame::footer(model), bottom);
    let (width, filter) = (body.width, &model.navigation.current.filter);
    let extent = match model.navigation.current.page {
        Page::Cluster => cluster::draw(model, frame, body),
        Page::Node => node::draw(model, frame, body),
        Page::Log => log::draw(model, frame, body),
        Page::Conditions => {
            scrolled(model, sections::conditions(model, width, filter), frame, body)
        }
        Page::Rollout => scrolled(model, sections::rollout(model, width, filter), frame, body),
        Page::Events => scrolled(model, sections::events(model, width, filter), frame, body),
        Page::Charts => scrolled(model, charts::page(model, width, filter), frame, body),
        Page::Processes => node::draw_processes(model, frame, body),
        Page::Help => scrolled(model, frame::help(width), frame, body),
    };
    // Whatever the pages have done, no cell can control the terminal.
    for cell in &mut frame.buffer_mut().content {
        if !cell.symbol().chars().all(is_safe) {
            cell.set_symbol(" ");
        }
        if !has_color {
            cell.set_fg(Color::Reset);
        }
    }
    extent
}

/// Draws a section as a whole page.
fn scrolled(model: &Model, mut section: Section, frame: &mut Frame<'_>, area: Rect) -> Extent {
    let height = usize::from(area.height.saturating_sub(1));
    let last = section.lines.len().saturating_sub(height);
    section.lines.drain(..model.navigation.current.position.min(last));
    Section { key: "j", ..section }.draw(frame, area);
    Extent { last, height }
}
