// The answers of the node that the checked scripts read. `rest/openapi.json` describes their fields.

type Right = "send" | "receive" | "browse" | "manage";

interface Failure {
  queue: string;
  at_millis: number;
  deliveries: number;
  cause: string;
  reason: string | null;
}

interface Holder {
  user: string | null;
  address: string;
}

interface Message {
  id: string;
  queue: string;
  topic?: string;
  tenant?: string;
  key?: string;
  priority?: number;
  expires_at_millis?: number;
  from: string;
  headers: [string, string][];
  position: string;
  stored_at_millis: number;
  attempts: number;
  body_bytes: number;
  body: string | undefined;
  body_base64: string | undefined;
  state: "available" | "leased" | "delayed" | "unavailable";
  until_millis: number | null;
  handle: string | undefined;
  holder?: Holder;
  failure: Failure | undefined;
}

interface Page {
  /** Where each page up to this one begins; the page adds it. */
  starts: string[];
  next: string | null;
}

interface MessagePage extends Page {
  messages: Message[];
}

type Contents = Pick<Message, "id" | "from" | "headers" | "body" | "body_base64" | "body_bytes">;

interface Dropped extends Contents {
  place: string;
  cause: string;
  dropped_at_millis: number;
  attempts: number;
  last_error: Pick<Failure, "cause" | "reason"> | null;
}

interface DroppedPage extends Page {
  messages: Dropped[];
  kept: number;
}

interface Attempt {
  attempt: number;
  started_at_millis: number;
  ended_at_millis: number | null;
  outcome: string | null;
  worker: string | null;
  error: string | null;
}

interface Job extends Contents {
  position: string;
  state: string;
  key: string | null;
  task: string | null;
  stored_at_millis: number;
  finished_at_millis: number | null;
  history: Attempt[];
  progress: string | null;
  cancelling: boolean;
  cause: string | null;
  error: string | null;
  held_by: string | null;
  result: string | undefined;
  result_base64: string | undefined;
  result_bytes: number | null;
  result_omitted: string | null;
}

interface JobPage extends Page {
  jobs: Job[];
}

interface DroppedStatus {
  kept: number;
  queues: { queue: string; kept: number }[];
}

interface Receiver extends Holder {
  waiting: number;
  leased: number;
  first_expiry_millis: number | null;
}

interface Receivers {
  receivers: Receiver[];
  total: number;
  leased_by_unknown: number;
}

interface Schedule {
  queue: string;
  name: string;
  cron: string;
  tz: string;
  paused: boolean;
  next_tick_millis: number | null;
  sent_total: number;
  skipped_total: number;
  blocked_by: string | null;
}

interface Schedules {
  schedules: Schedule[];
  next: string | null;
}

interface HeldBack {
  by: string;
  messages: number;
  until_millis: number | null;
}

interface Tenant {
  tenant: string;
  available: number;
  leased: number;
  delayed: number;
  concurrency: number | null;
  rate: string | null;
  held_back: HeldBack | null;
}

interface Tenants {
  tenants: Tenant[];
  next: string | null;
}

type PatternRight = Right | "publish" | "subscribe" | "browse_topic" | "manage_topic" | "read_key" | "write_key";

interface User extends Record<PatternRight | "certificates", string[]> {
  user: string;
  observe: boolean;
  administer: boolean;
}

interface UserPage extends Page {
  users: User[];
}

/** A row of the node's table of queue settings. */
interface Setting {
  name: string;
  field: string;
  kind: string;
  default: unknown;
  help: string;
}

/** A queue's counters, and its settings by their `field`. */
type Described = Record<string, any>;

/** What the list of messages needs of the open queue. */
interface OpenQueue {
  name: string;
  /** Its number of messages. */
  total: number;
  /** Whether nobody leads, so that only stale reads work. */
  isStale: boolean;
  may(right: Right): boolean;
  /** A button that asks, acts and reports. `perform` resolves to what it has done, or to nothing if it was cancelled. */
  action(label: string, perform: (queue: object) => Promise<unknown>): unknown;
}
