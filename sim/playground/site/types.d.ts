// The JSON of sim/src/playground.rs, and the views of sim/src/report/page.html.

interface Fault { fault: string; node?: number; by_us?: number; [field: string]: unknown }
interface TimedFault extends Fault { at_ms: number }

interface RunRequest {
  source: { file: string } | { seed: [string, string] };
  add: TimedFault[];
  focus_us?: number;
}

interface RunResponse {
  scenario: string;
  faults: TimedFault[];
  hash: string | null;
  can_send: boolean;
  messages: { acknowledged_us: number[]; delivered_us: number[]; lost: number | null } | null;
  voters: number | null;
  term_starts: Record<number, [number, number]>;
  page: {
    caption: { name: string; healed_us: number };
    verdict: { word: string; rule: string | null; at_us: number | null };
    run: { end_us: number; before: unknown[] };
  };
}

interface NodeState { role: string; term: number; log: [number, number]; log_term: number; commit: number; deaf_to: number; clock_ms: number }

interface Views {
  /** The times between which states and messages are recorded. */
  known: [number, number];
  messages: { from: string; to: string; topic: string; us: number; until: number | null }[];
  stops: { us: number; who: string; kind: string; body: unknown }[];
  turns: { us: number; who: string; sign: string; words: string }[];
  stateAt(node: number, us: number): NodeState;
  seek(us: number, span?: number): void;
  span(): number;
  lastMoments(): void;
}

declare function showRun(page: RunResponse["page"], onSelect: (us: number) => void): Views;

interface Bug { name: string; title: string; story: string; remedy: string; file: string; real: string; mutated: string }

/** build.json */
interface Build { id: string; bugs: Bug[]; workloads: string[]; scenarios: Record<string, string> }
