// Draws the present state: the list of journals, the verdict, the shards, and the cells, nodes and replicas.

import { count, html, mark, size, svg } from "./dom.js";

const LEVELS = ["down", "degraded", "well"];
const MEANINGS = {
  well: "No problem was found.",
  degraded: "Writes are acknowledged, but you should act.",
  down: "No write is acknowledged.",
};
// A cell reports twice a second.
const REPORT_LATE_MS = 1500;

export const worstFirst = (a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level) || a.name.localeCompare(b.name, "en", { numeric: true });

export function totals(journals) {
  const numbers = LEVELS.map((level) => [level, journals.filter((journal) => journal.level === level).length]);
  return numbers.filter(([, number]) => number).map(([level, number]) => html("span", {}, mark(level), `${number} ${level}`));
}

// The Tab key stops at one row only. The arrow keys reach the other rows.
export function journalRows(journals, selected) {
  if (!journals.length) return [html("li", { class: "note" }, "No journal matches.")];
  const stop = journals.find(({ name }) => name === selected) ?? journals[0];
  return journals.map(({ name, level, serving }) => html("li", {},
    html("a", { href: `#${name}`, tabindex: name === stop.name ? 0 : -1, "aria-current": name === selected ? "page" : null },
      mark(level), html("span", {}, name), html("small", {}, level === "well" ? serving ?? "unused" : level))));
}

const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? html("code", {}, part) : part));

export function verdict(name, view) {
  const { level, problems } = view.verdict;
  const { region } = view;
  const isMirror = region && region.role !== "source";
  const fact = (label, value) => html("div", {}, html("dt", {}, label), html("dd", {}, value ?? "–"));
  return [
    html("div", { class: "summary" },
      html("div", {},
        html("h1", {}, name, html("span", { class: `badge ${level}`, role: "status" }, mark(level), level)),
        html("p", { class: "note" }, isMirror && level === "degraded" ? "This mirror needs your attention." : MEANINGS[level])),
      html("dl", {},
        ...region ? [fact("Role", region.role), fact("Mirror's lag", region.lag_ms == null ? null : `${(region.lag_ms / 1000).toFixed(1)} s`)] : [],
        ...view.archive ? [fact("Archive's drill", view.archive.drill?.summary ?? "none yet")] : [],
        fact("Epoch", view.epoch?.toString()),
        fact("Transactions", view.txid == null ? null : count(view.txid)),
        fact(view.confirmed ? "Tail" : "Tail, unconfirmed", view.tail == null ? null : size(view.tail)))),
    ...problems.map((problem) => html("div", { class: `problem ${problem.level}` },
      html("b", {}, withCode(problem.message)), html("p", {}, withCode(problem.remedy)))),
  ];
}

const SLOT_COUNT = 16384;

// Draws slots such as "0-99,200" at their place among all slots.
const ranges = (slots, level) => slots.split(",").filter(Boolean).map((range) => {
  const [first, last = first] = range.split("-").map(Number);
  return svg("rect", { class: level, x: first, width: last - first + 1, height: 1 });
});

export function shards(selected, { datasets = [] }) {
  const row = ({ journal, slots, slot_count, state, master, move }) => {
    const level = { serving: journal === selected ? "active" : "well", retired: "degraded", loading: "down", down: "down" }[state];
    const moving = move && (move.source === journal ? `moving to ${move.target}` : `receiving from ${move.source}`);
    return html("li", {},
      html("a", { href: `#${journal}` }, mark(level), journal),
      svg("svg", { viewBox: `0 0 ${SLOT_COUNT} 1`, preserveAspectRatio: "none", role: "img" },
        svg("title", {}, `Slots: ${slots || "none"}`), ranges(slots, level), ranges(move?.slots ?? "", "degraded")),
      html("small", {}, `${count(slot_count)} slots · ${state === "serving" ? moving ?? master : state}`));
  };
  return datasets.map((dataset) => html("div", { class: "panel" },
    html("div", { class: "heading" }, html("h2", {}, `Shards of ${dataset.name}`), html("small", {}, `slots 0 to ${SLOT_COUNT - 1}`)),
    html("ul", {}, dataset.shards.map(row))));
}

const lag = (bytes) => (bytes == null ? "" : bytes ? `lag ${size(bytes)}` : "no lag");
const lastReport = ({ age_ms }) => `no report for ${Math.round(age_ms / 1000)} s`;

// Each of the next three functions returns a member's name, address, role, level and detail. The level `active` marks the member in charge.
function cell(member, { writer, verdict }) {
  const as = (...state) => [member.name, [member.address, member.version].filter(Boolean).join(" · "), ...state];
  if (member.is_silent) return as("silent", "down", lastReport(member));
  if (member.writes && writer.lease === "held") {
    const serves = !verdict.problems.some(({ kind }) => ["no_writer", "no_quorum", "not_served"].includes(kind));
    return as(serves ? "serving" : "not serving", serves ? "active" : "degraded", member.server.split(",")[0]);
  }
  if (member.age_ms > REPORT_LATE_MS) return as("late", "degraded", lastReport(member));
  // The verdict shows the remedy.
  if (member.fault) return as(member.is_read_replica ? "read replica, unfit" : "unfit", "degraded", member.fault.split(". To mend it: ")[0]);
  if (member.is_read_replica) return as("read replica", "well", lag(member.lag_bytes));
  return member.writes ? as(`lease ${writer.lease}`, "degraded", "") : as("standby", "well", lag(member.lag_bytes));
}

function node(member, { tail, confirmed }) {
  const as = (...state) => [member.name ?? member.endpoint, member.name && member.endpoint, ...state];
  if (member.error) return as("no answer", "down", member.error);
  if (member.follows === "missing" || member.follows === "no member") return as(member.follows, "down", member.role);
  if (member.disk?.condition && member.disk.condition !== "well") return as(member.role, "degraded", `disk ${member.disk.condition}`);
  if (!confirmed) return as(member.role, "degraded", "no quorum");
  if (member.role === "leader") return as("leader", "active", `version ${member.version}`);
  return as(member.role, member.follows === "lags" ? "degraded" : "well", lag(member.tail == null ? null : Math.max(0, tail - member.tail)));
}

function replica(member) {
  const as = (...state) => [member.address, `from ${member.replay}`, ...state];
  if (member.age_ms > 2 * REPORT_LATE_MS) return as("late", "degraded", lastReport(member));
  // A replay lists its archive among its replicas.
  return as(member.state, ["online", "archive", "standby"].includes(member.state) ? "well" : "degraded", lag(member.lag_bytes));
}

export function members(view) {
  const row = ([name, address, role, level, detail]) => html("li", { class: level },
    mark(level), html("b", {}, name), html("span", { class: "role" }, role), html("small", {}, address), html("small", {}, detail));
  const column = (id, title, job, rows, none) => html("div", { class: "panel", id },
    html("div", { class: "heading" }, html("h2", {}, title), html("small", {}, job)),
    rows.length ? html("ul", {}, rows.map(row)) : html("p", { class: "note" }, none));
  return [
    column("cells", "Cells", "take the writes", view.cells.map((c) => cell(c, view)), view.confirmed ? "No cell reports." : "Unknown without a leader."),
    column("nodes", "Journal nodes", "commit them", view.nodes.map((n) => node(n, view)), ""),
    column("replicas", "Replicas", "apply them", view.replicas.map(replica), "No replica is reported."),
  ];
}
