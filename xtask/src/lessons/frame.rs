//! Draws one frame as SVG: a caption, and a row with each member's role, term, vote and log.

use super::moment::{Ballot, Heartbeat, Moment};
use super::wrap::wrap;
use super::{Frame, Lesson, Stage};
use holm_picture::escape_html;

const WIDTH: u64 = 420;
const MARGIN: u64 = 10;
const LINE_HEIGHT: u64 = 17;
const CAPTION_FONT_SIZE: u64 = 14;
/// A shorter caption takes the space of this many lines, so that most frames have the same layout.
const CAPTION_LINES_MIN: u64 = 4;
const ROW_HEIGHT: u64 = 36;

// The centres of the columns. Messages and cut links are arcs to the left of the members.
const MEMBER_X: u64 = 76;
const ROLE_X: u64 = 128;
const TERM_X: u64 = 182;
const VOTE_X: u64 = 214;
const LOG_X: u64 = 251;
const CELL_WIDTH: u64 = 36;
const CELL_HEIGHT: u64 = 28;
const ENTRIES: u64 = 5;
const RADIUS: u64 = 12;

const TEXT: &str = "#1c1e21";
const FAINT: &str = "#5d6369";
const BAD: &str = "#b3261e";
const GOOD: &str = "#1b6b3a";
const NOTED: &str = "#d97706";
const HEARTBEAT: &str = "#1f5f99";
const TERM_COLORS: [&str; 5] = ["#0e7490", "#6b7280", "#1f5f99", "#7c3aad", "#8a5a00"];

struct Canvas<'a> {
    lesson: &'a Lesson,
    frame: &'a Frame,
    moment: &'a Moment,
    order: Vec<u64>,
    mark_color: &'static str,
    /// The middle of the columns' titles, which follow the caption.
    header_y: u64,
    svg: String,
}

pub(super) fn draw(
    lesson: &Lesson,
    frame: &Frame,
    number: u64,
    stage: Stage,
    moment: &Moment,
) -> String {
    let (heading, border, mark_color) = match stage {
        Stage::Scenario => (format!("{number}."), FAINT, NOTED),
        Stage::WithoutRule => (format!("{number}. Without the rule:"), BAD, BAD),
        Stage::WithRule => (format!("{number}. With the rule:"), GOOD, GOOD),
        Stage::Variant => ("Why the rule works:".to_owned(), GOOD, GOOD),
    };
    let order = lesson.order.clone().unwrap_or_else(|| moment.members.keys().copied().collect());
    let caption = wrap(&heading, &frame.caption, CAPTION_FONT_SIZE, WIDTH - 2 * MARGIN);
    let header_y = (CAPTION_LINES_MIN.max(caption.len() as u64) + 1) * LINE_HEIGHT + 1;
    let svg = String::new();
    let mut canvas = Canvas { lesson, frame, moment, order, mark_color, header_y, svg };

    canvas.caption(&heading, border, &caption);
    canvas.header();
    canvas.cuts();
    for member in canvas.order.clone() {
        canvas.member(member);
        canvas.log(member);
    }
    for ballot in &moment.ballots {
        canvas.ballot(ballot);
    }
    for (&(leader, follower), &heartbeat) in &moment.heartbeats {
        if frame.heartbeats_of == Some(leader) {
            canvas.heartbeat(leader, follower, heartbeat);
        }
    }
    let height = canvas.footer();

    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {height}' width='{WIDTH}' \
         height='{height}' font-family='Arial, Helvetica, sans-serif' text-anchor='middle'>\n\
         <rect width='100%' height='100%' fill='#fff' stroke='{border}' stroke-width='3'/>\n\
         {}</svg>\n",
        canvas.svg
    )
}

fn list(members: &[u64]) -> String {
    members.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")
}

impl Canvas<'_> {
    /// Returns the middle of a member's row.
    fn row_y(&self, member: u64) -> u64 {
        let row = self.order.iter().take_while(|other| **other != member).count() as u64;
        self.header_y + MARGIN + row * ROW_HEIGHT + ROW_HEIGHT / 2
    }

    /// Writes a text around a point.
    fn text(&mut self, x: u64, y: u64, size: u64, color: &str, text: &str) {
        let place = format!("x='{x}' y='{y}' dy='.35em'");
        self.svg += &format!(
            "<text {place} font-size='{size}' fill='{color}'>{}</text>\n",
            escape_html(text)
        );
    }

    /// Draws a rectangle around a point.
    fn rectangle(&mut self, x: u64, y: u64, width: u64, height: u64, style: &str) {
        let corner = format!("x='{}' y='{}'", x - width / 2, y - height / 2);
        self.svg += &format!("<rect {corner} width='{width}' height='{height}' rx='3' {style}/>\n");
    }

    /// Highlights an area, if the frame has a mark with this name.
    fn mark(&mut self, name: &str, x: u64, y: u64, width: u64, height: u64) {
        if self.frame.marks.iter().any(|mark| mark == name) {
            let style = format!("fill='none' stroke='{}' stroke-width='2.5'", self.mark_color);
            self.rectangle(x, y, width, height, &style);
        }
    }

    fn caption(&mut self, heading: &str, color: &str, lines: &[String]) {
        let bold = format!("<tspan font-weight='bold' fill='{color}'>{heading}</tspan>");
        let style = format!("text-anchor='start' font-size='{CAPTION_FONT_SIZE}' fill='{TEXT}'");

        for (row, line) in (1..).zip(lines) {
            let prefix = if row == 1 { bold.as_str() } else { "" };
            let place = format!("x='{MARGIN}' y='{}'", row * LINE_HEIGHT + 3);
            self.svg += &format!("<text {place} {style}>{prefix}{}</text>\n", escape_html(line));
        }
    }

    fn header(&mut self) {
        for (x, title) in
            [(MEMBER_X, "member"), (TERM_X, "term"), (VOTE_X, "vote"), (LOG_X, "log: 1")]
        {
            self.text(x, self.header_y, 11, FAINT, title);
        }
        for column in 1..ENTRIES {
            self.text(
                LOG_X + column * CELL_WIDTH,
                self.header_y,
                11,
                FAINT,
                &(column + 1).to_string(),
            );
        }
    }

    fn member(&mut self, id: u64) {
        let member = &self.moment.members[&id];
        let mut y = self.row_y(id);
        let fill = match member.role.as_str() {
            "leader" => "#f2c33d",
            "down" => "#b8bcc0",
            _ => "#fff",
        };
        self.svg += &format!(
            "<circle cx='{MEMBER_X}' cy='{y}' r='{RADIUS}' fill='{fill}' stroke='{TEXT}'/>\n"
        );
        self.text(MEMBER_X, y, 14, TEXT, &id.to_string());

        if self.lesson.shows_voters {
            let voters = if member.outgoing.is_empty() {
                format!("voters {}", list(&member.voters))
            } else {
                format!("old {}, new {}", list(&member.outgoing), list(&member.voters))
            };
            self.text(ROLE_X.midpoint(TERM_X), y + MARGIN, 11, FAINT, &voters);
            y -= RADIUS / 2;
        }

        let vote = if member.vote == 0 { "–".to_owned() } else { format!("for {}", member.vote) };
        let is_voter = member.voters.contains(&id) || member.outgoing.contains(&id);
        self.text(ROLE_X, y, 13, TEXT, if is_voter { &member.role } else { "learner" });
        self.text(TERM_X, y, 13, TEXT, &member.term.to_string());
        self.text(VOTE_X, y, 13, TEXT, &vote);
        self.mark(&format!("{id} role"), ROLE_X, y, 2 * CELL_WIDTH, LINE_HEIGHT + 1);
        self.mark(&format!("{id} vote"), VOTE_X, y, CELL_WIDTH, LINE_HEIGHT + 1);
    }

    fn log(&mut self, id: u64) {
        const GAP: u64 = 6;

        let y = self.row_y(id);
        let member = &self.moment.members[&id];
        for index in 1..=ENTRIES {
            let x = LOG_X + (index - 1) * CELL_WIDTH;
            self.mark(&format!("{id} entry {index}"), x, y, CELL_WIDTH, CELL_HEIGHT + GAP);
            if index > member.last {
                continue;
            }

            let term = self.moment.term_at(id, index);
            let color = TERM_COLORS[usize::try_from(term).unwrap_or(0) % TERM_COLORS.len()];
            let (fill, ink) =
                if index <= member.commit { (color, "#fff") } else { ("#fff", color) };
            self.rectangle(
                x,
                y,
                CELL_WIDTH - GAP,
                CELL_HEIGHT,
                &format!("fill='{fill}' stroke='{color}'"),
            );

            if let Some(label) = self.lesson.labels.get(&format!("{index}@{term}")) {
                self.text(x, y - GAP, 13, ink, &format!("t{term}"));
                self.text(x, y + GAP, 10, ink, label);
            } else {
                self.text(x, y, 13, ink, &format!("t{term}"));
            }
        }
    }

    /// Draws a line between groups that are separated, and an arc for any other cut link.
    fn cuts(&mut self) {
        let order = self.order.clone();
        let moment = self.moment;
        let is_boundary = |row: usize| {
            order[..row]
                .iter()
                .all(|one| order[row..].iter().all(|other| moment.is_cut(*one, *other)))
        };
        let style = format!("fill='none' stroke='{BAD}' stroke-dasharray='5 3'");

        for row in 1..order.len() {
            if is_boundary(row) {
                let y = self.row_y(order[row]) - ROW_HEIGHT / 2;
                self.svg += &format!("<path d='M{} {y}H{WIDTH}' {style}/>\n", MEMBER_X / 2);
                self.text(2 * MARGIN, y, 11, BAD, "cut");
            }
            for above in 0..row {
                if moment.is_cut(order[above], order[row]) && !(above + 1..=row).any(is_boundary) {
                    self.arc(order[above], order[row], 0, &style);
                    let label = format!("{}–{} cut", order[above], order[row]);
                    self.text(MEMBER_X / 3, self.row_y(order[above]) - MARGIN, 11, BAD, &label);
                }
            }
        }
    }

    fn ballot(&mut self, ballot: &Ballot) {
        let (color, label) = if ballot.is_granted { (GOOD, "yes") } else { (BAD, "no") };
        self.arrow(ballot.from, ballot.to, color, "none");
        self.message_label(ballot.from, color, label);
    }

    /// Draws the acknowledgement of a heartbeat, or else the heartbeat that was lost.
    fn heartbeat(&mut self, leader: u64, follower: u64, heartbeat: Heartbeat) {
        let (color, label) = match heartbeat {
            Heartbeat::Acknowledged => (HEARTBEAT, "ack"),
            Heartbeat::Old => (FAINT, "old"),
            Heartbeat::Lost => (BAD, "lost"),
        };

        if heartbeat == Heartbeat::Lost {
            self.arrow(leader, follower, color, "3 3");
        } else {
            self.arrow(follower, leader, color, "none");
        }
        self.message_label(follower, color, label);
    }

    /// Draws a message. `dash` is a value of SVG's `stroke-dasharray`.
    fn arrow(&mut self, from: u64, to: u64, color: &str, dash: &str) {
        let style =
            format!("fill='none' stroke='{color}' stroke-width='2' stroke-dasharray='{dash}'");
        self.arc(from, to, MEMBER_X / 2, &style);

        let tip = format!("M{} {}", MEMBER_X - RADIUS, self.row_y(to));
        self.svg += &format!("<path d='{tip}l-8 -5v10z' fill='{color}'/>\n");
    }

    fn message_label(&mut self, member: u64, color: &str, label: &str) {
        self.text(MEMBER_X / 2 - 6, self.row_y(member), 11, color, label);
    }

    /// Connects two members by an arc that bends towards `left`.
    fn arc(&mut self, from: u64, to: u64, left: u64, style: &str) {
        let x = MEMBER_X - RADIUS;
        let start = self.row_y(from);
        let end = self.row_y(to);
        self.svg +=
            &format!("<path d='M{x} {start}C{left} {start} {left} {end} {x} {end}' {style}/>\n");
    }

    /// Writes the client's request and the legend, and returns the height of the frame.
    fn footer(&mut self) -> u64 {
        const LEGEND_FONT_SIZE: u64 = 11;
        const LEGEND_LINE_HEIGHT: u64 = 14;

        let mut y = self.header_y + 2 * MARGIN + ROW_HEIGHT * self.order.len() as u64;
        if let Some(request) = &self.moment.request {
            self.text(WIDTH / 2, y + 2, 13, TEXT, &request.describe());
            self.mark("client", WIDTH / 2, y + 2, 3 * WIDTH / 4, 2 * MARGIN);
            y += 2 * RADIUS;
        }

        let arrows = match self.frame.heartbeats_of {
            Some(_) => "Arrow: a heartbeat's acknowledgement. Dashed: a lost heartbeat.",
            None => "Arrow: a vote.",
        };
        let entries = "t2: an entry of term 2. Filled: this member knows it is committed.";
        for legend in [arrows, entries] {
            for line in wrap("", legend, LEGEND_FONT_SIZE, WIDTH - 2 * MARGIN) {
                self.text(WIDTH / 2, y, LEGEND_FONT_SIZE, FAINT, &line);
                y += LEGEND_LINE_HEIGHT;
            }
        }
        y
    }
}
