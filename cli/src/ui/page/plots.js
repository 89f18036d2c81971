// Records samples of the selected journal, and plots them. The nodes keep no such history, so a plot begins when its journal is selected.

import { clock, count, html, size, svg } from "./dom.js";

const SPAN_MIN_MS = 60_000;
const SPAN_MAX_MS = 600_000;
const SAMPLE_MS = 900;
// A line is interrupted where samples are missing for this long.
const GAP_MS = 3000;
// An idle server commits only its ping, every 10 s.
const COMMIT_GAP_MS = 13_000;
const HEIGHT = 100;

export const newSamples = () => ({ writes: [], latencies: [], disks: new Map(), last: null });

export function record(samples, { view, disks, commits, now_ms, sampled_ms }) {
  const add = (points, value) => {
    points.push({ at: now_ms, value });
    while (points[0].at < now_ms - SPAN_MAX_MS) points.shift();
  };
  const { last } = samples;
  if (sampled_ms != null && (!last || Math.abs(sampled_ms - last.sampled_ms) >= SAMPLE_MS)) {
    const [elapsed, written] = last ? [sampled_ms - last.sampled_ms, view.txid - last.txid] : [0, 0];
    if (elapsed > 0 && elapsed < GAP_MS && written >= 0) add(samples.writes, (1000 * written) / elapsed);
    // Each leader counts only its own commits.
    if (elapsed < GAP_MS && commits && commits.node === last?.commits?.node) {
      const [number, seconds] = [commits.count - last.commits.count, commits.seconds - last.commits.seconds];
      if (number > 0 && seconds >= 0) add(samples.latencies, (1000 * seconds) / number);
    }
    samples.last = { sampled_ms, txid: view.txid, commits };
  }
  for (const { node, bytes } of disks) {
    const points = samples.disks.get(node) ?? [];
    samples.disks.set(node, points);
    if (!points.length || now_ms - points.at(-1).at >= SAMPLE_MS) add(points, bytes);
  }
}

// Splits points at their gaps.
function runs(points, gapMs) {
  const starts = points.flatMap((point, index) => (index && point.at - points[index - 1].at < gapMs ? [] : [index]));
  return starts.map((start, index) => points.slice(start, starts[index + 1]));
}

function plot({ title, series, now, format, roundUp, footer, gapMs = GAP_MS }) {
  const all = series.flat();
  const top = roundUp(Math.max(0, ...all.map(({ value }) => value)));
  const span = Math.min(SPAN_MAX_MS, Math.max(SPAN_MIN_MS, ...all.map(({ at }) => now - at)));
  const x = ({ at }) => (1000 * (1 - (now - at) / span)).toFixed(1);
  const line = (run) => run.map((point) => `${x(point)},${(HEIGHT * (1 - point.value / top)).toFixed(1)}`).join(" ");
  const draw = (points, index) => svg("g", { class: `series-${index % 5}` }, runs(points, gapMs).map((run) => [
    series.length === 1 && svg("polygon", { points: `${x(run[0])},${HEIGHT} ${line(run)} ${x(run.at(-1))},${HEIGHT}` }),
    svg("polyline", { points: line(run) })]));
  const current = series.map((points) => points.at(-1)).filter((point) => point && now - point.at < gapMs);
  const value = current.length ? format(Math.max(...current.map((point) => point.value))) : "–";
  return html("figure", { class: "panel" },
    html("div", { class: "heading" }, html("h2", {}, title), html("b", { class: "value" }, value)),
    html("div", { class: "plot" },
      html("div", { class: "scale" }, [top, top / 2, 0].map((tick) => html("small", {}, format(tick)))),
      svg("svg", { viewBox: `0 0 1000 ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": `${title}: now ${value}` },
        svg("path", { d: `M0 0H1000M0 ${HEIGHT / 2}H1000M0 ${HEIGHT}H1000` }), series.map(draw)),
      html("div", { class: "axis" }, html("small", {}, clock(now - span)), html("small", {}, "now"))),
    html("figcaption", {}, footer));
}

export function plots(samples, { now_ms: now, quota_bytes }) {
  const decimal = (max, least = 10) => [1, 2, 4, 6, 10].map((step) => step * 10 ** Math.floor(Math.log10(Math.max(max, least)))).find((top) => top >= max);
  const binary = (max) => 2 ** Math.ceil(Math.log2(Math.max(max * 1.05, 1024)));
  const legend = [...samples.disks.keys()].map((node, index) => html("small", { class: `key series-${index % 5}` }, node));
  return [
    plot({ title: "Writes per second", series: [samples.writes], now, format: count, roundUp: decimal,
      footer: html("small", {}, "Transactions, including the master’s pings") }),
    plot({ title: "Commit latency", series: [samples.latencies], now, format: (ms) => `${count(ms)} ms`, roundUp: (max) => decimal(max, 1),
      gapMs: COMMIT_GAP_MS, footer: html("small", {}, "Mean time until a majority has synced") }),
    plot({ title: "Disk use", series: [...samples.disks.values()], now, format: size, roundUp: binary,
      footer: [legend, quota_bytes && html("small", {}, `quota ${size(quota_bytes)}`)] }),
  ];
}
