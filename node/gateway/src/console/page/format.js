// Numbers, times and message bodies as people read them.

const whole = new Intl.NumberFormat("en");
const compact = new Intl.NumberFormat("en", { notation: "compact" });
const hours = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const days = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });
const zones = new Intl.DateTimeFormat("en-GB", { timeZoneName: "short" });
const dates = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

export const SPANS = { d: 86_400_000, h: 3_600_000, min: 60_000, s: 1000, ms: 1 };
export const SIZES = { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 2 ** 10, B: 1 };

export const number = (value) => whole.format(value);
export const short = (value) => (value < 100_000 ? whole : compact).format(value);
export const rate = (value) => compact.format(value);
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
export const list = (items) => new Intl.ListFormat("en-GB").format(items);
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const span = (millis) => rounded(millis, SPANS);
export const size = (bytes) => rounded(bytes, SIZES);
export const age = (millis) => (millis < 60_000 ? `${Math.max(0, Math.floor(millis / 1000))} s` : span(millis));

const isToday = (millis) => new Date(millis).toDateString() === new Date().toDateString();

/** A local time, with its date unless that is today. */
export const time = (millis) => (isToday(millis) ? hours : days).format(millis);

/** Like `time`, for a place where another time zone is shown too. */
export const timeWithZone = (millis) =>
  `${time(millis)} ${zones.formatToParts(millis).find((it) => it.type === "timeZoneName")?.value}`;

/** A local time if it is today, and otherwise only the day. */
export const timeOrDay = (millis) => (isToday(millis) ? hours : dates).format(millis);

/** A local time of day, for an axis. */
export const clock = (millis, hasSeconds) => hours.format(millis).slice(0, hasSeconds ? 8 : 5);

function rounded(value, units) {
  const all = Object.entries(units);
  const [unit, factor] = all.find(([, factor]) => value >= factor) ?? all.at(-1);
  return `${Number((value / factor).toFixed(value < 10 * factor ? 1 : 0))} ${unit}`;
}

/** A quantity in the greatest unit that loses nothing. */
export function exact(value, units) {
  const [unit, factor] = Object.entries(units).find(([, factor]) => value % factor === 0);
  return `${value / factor} ${unit}`.trim();
}

/** Spells out control characters and overrides of direction, with which one name could pass for another. */
export const visible = (text) =>
  text.replace(/[\p{Cc}\p{Bidi_Control}]/gu, (it) => `\\u{${it.codePointAt(0).toString(16)}}`);

/** Like `visible`, and also shows the spaces at the ends of a name. */
export const name = (text) => visible(text).replace(/^\s+|\s+$/g, (it) => "␣".repeat(it.length));

/** A message's body, and whether it is shown as `text`, `json` or `hex`. */
export function body({ body: text, body_base64 }) {
  if (text === undefined) return ["hex", hex(Uint8Array.from(atob(body_base64), (it) => it.charCodeAt(0)))];
  if (/[^\P{Cc}\t\r\n]/u.test(text)) return ["hex", hex(new TextEncoder().encode(text))];
  try {
    JSON.parse(text);
    return ["json", indent(text)];
  } catch {
    return ["text", text];
  }
}

/** Indents JSON by its tokens: parsing and printing it would round long numbers and drop repeated keys. */
function indent(json) {
  const DEPTH_MAX = 16;
  let depth = 0;
  const line = (step) => `\n${"  ".repeat(Math.min((depth += step), DEPTH_MAX))}`;
  return json.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + line(1);
    if (token === "}" || token === "]") return line(-1) + token;
    if (token === ",") return token + line(0);
    return token === ":" ? ": " : token.trim();
  });
}

function hex(bytes) {
  const digits = (value, width) => value.toString(16).padStart(width, "0");
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = [...bytes.subarray(at, at + 16)];
    const letters = line.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    lines.push(`${digits(at, 4)}  ${line.map((byte) => digits(byte, 2)).join(" ").padEnd(47)}  ${letters.join("")}`);
  }
  return lines.join("\n");
}
