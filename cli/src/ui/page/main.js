// Polls the API, keeps the selection, and handles the keyboard.

import { byId, clock, html, update } from "./dom.js";
import { eventRows, timeline } from "./history.js";
import { newSamples, plots, record } from "./plots.js";
import { journalRows, members, shards, totals, verdict, worstFirst } from "./state.js";

const STATUS_PAUSE_MS = 200;
const PAUSE_MS = 1000;
const DEADLINE_MS = 5000;

let journals = [];
// The selected journal. Each selection is a new object, so a late answer about an earlier selection is recognized.
let selected = null;

// Returns the answer, or null if the request failed or the nodes have not answered yet.
async function get(path, onFailure) {
  try {
    const token = sessionStorage.getItem("token");
    const response = await fetch(`api/${path}`, { headers: token ? { authorization: `Bearer ${token}` } : {}, signal: AbortSignal.timeout(DEADLINE_MS) });
    if (response.ok) return (await response.json()) ?? onFailure("Waiting for the nodes.");
    if (response.status === 401) askForToken(token ? "The token is wrong." : "A token is needed.");
    else onFailure(await response.text());
  } catch {
    onFailure("The server of this page does not answer.");
  }
  return null;
}

function showConnection(text, isLive) {
  update(byId("connection"), [new Text(text)]);
  document.body.classList.toggle("stale", !isLive);
  if (!isLive) document.title = "Redoubt";
}

function askForToken(why) {
  showConnection(why, false);
  [byId("login").hidden, byId("app").hidden] = [false, true];
  byId("token").focus();
}

// Calls `step` again and again while `isWanted` holds. It pauses while the page asks for the token.
async function repeat(pauseMs, isWanted, step) {
  while (isWanted()) {
    if (byId("login").hidden) await step().catch(reportError);
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
  }
}

function drawJournals() {
  const list = byId("journals");
  const hasFocus = list.contains(document.activeElement);
  const all = journals.map((journal) => (journal.name === selected?.name && selected.row) || journal).sort(worstFirst);
  const words = byId("filter").value.toLowerCase().split(" ");
  const matches = ({ name, level, serving }) => words.every((word) => `${name} ${level} ${serving ?? ""}`.toLowerCase().includes(word));
  update(byId("totals"), totals(all));
  update(list, journalRows(all.filter(matches), selected?.name));
  if (hasFocus) list.querySelector("[tabindex='0']")?.focus({ preventScroll: true });
}

function drawHistory() {
  if (!selected?.history || !selected.now) return;
  update(byId("timeline"), timeline(selected.history, selected.now, 1000 * byId("range").value));
  update(byId("events"), eventRows(selected.history));
}

function drawStatus(status) {
  const { view } = status;
  const { level } = view.verdict;
  const row = { name: selected.name, level, serving: level === "down" ? null : view.writer?.name };
  const hasChanged = JSON.stringify(row) !== JSON.stringify(selected.row);
  Object.assign(selected, { row, now: status.now_ms });
  record(selected.samples, status);
  showConnection("Live", true);
  document.title = `${selected.name} is ${level} · Redoubt`;
  update(byId("verdict"), verdict(selected.name, view));
  update(byId("shards"), shards(selected.name, view));
  update(byId("members"), members(view));
  update(byId("plots"), plots(selected.samples, status));
  if (hasChanged) drawJournals();
  if (!byId("timeline").hasChildNodes()) drawHistory();
}

function select(name) {
  if (!name || name === selected?.name) return;
  const own = (selected = { name, samples: newSamples() });
  const [isSelected, query] = [() => selected === own, `?journal=${encodeURIComponent(name)}`];
  for (const id of ["shards", "members", "plots", "timeline", "events"]) update(byId(id), []);
  update(byId("verdict"), [html("h1", {}, name)]);
  drawJournals();
  repeat(STATUS_PAUSE_MS, isSelected, async () => {
    const status = await get(`status${query}`, (why) => isSelected() && showConnection(own.now ? `${why} This is the state of ${clock(own.now)} UTC.` : why, false));
    if (status && isSelected()) drawStatus(status);
  });
  repeat(PAUSE_MS, isSelected, async () => {
    own.history = (await get(`history${query}`, () => null)) ?? own.history;
    drawHistory();
  });
}

addEventListener("hashchange", () => select(location.hash.slice(1)));
byId("filter").addEventListener("input", drawJournals);
byId("range").addEventListener("change", drawHistory);
byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  sessionStorage.setItem("token", byId("token").value);
  [byId("login").hidden, byId("app").hidden] = [true, false];
});
addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "/" && !event.target.matches("input")) {
    event.preventDefault();
    byId("filter").focus();
  }
  if (!event.target.closest("nav")) return;
  const links = [...byId("journals").querySelectorAll("a")];
  const at = links.indexOf(event.target);
  const moves = at < 0 ? { ArrowDown: 0, Enter: 0 } : { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: links.length - 1 };
  if (!(event.key in moves)) return;
  event.preventDefault();
  const link = links[moves[event.key]];
  if (!link) return;
  link.focus();
  history.replaceState(null, "", link.hash);
  select(link.hash.slice(1));
});

select(location.hash.slice(1));
repeat(PAUSE_MS, () => true, async () => {
  journals = (await get("journals", (why) => void (selected || showConnection(why, false)))) ?? journals;
  // Begin with the worst journal. An unused journal `default` is of no interest.
  if (!selected) select([...journals].sort(worstFirst).find(({ level, serving }) => level !== "well" || serving)?.name ?? journals[0]?.name);
  if (journals.length) drawJournals();
});
