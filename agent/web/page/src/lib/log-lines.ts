// The lines of a task's log: bounded in size, and without terminal codes.
import type { Schema } from '../api';
import { type Time, grouped, printable } from './format';

export const MAX_KEPT_LINES = 2000;
const MAX_KEPT_CHARACTERS = 500_000;
const MAX_LINE_LENGTH = 4000;

const LEADING_TIME = /^(\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)) +/;

type Stream = Schema<'LogStream'> | 'remark';

export interface Line {
  readonly number: number;
  readonly stream: Stream;
  readonly text: string;
  /** The time at the start of the line, or else that of its piece, which can be a few seconds late. */
  readonly time?: Time | null;
  /** Sorts the lines of several tasks. It never decreases, even if the node's clock has jumped. */
  readonly order: number;
}

/** Joins the pieces of a log to lines. A piece can end anywhere, also within a terminal code. */
export class Lines {
  readonly items: Line[] = [];
  /** Includes the lines that are no longer kept. */
  count = 0;
  private characters = 0;
  private order = 0;
  private run?: string;
  /** The lines whose end has not come yet. */
  private open = new Map<Stream, { number: number; raw: string }>();

  add({ run, stream, text, lost, time_ms: time }: Schema<'LogPart'>) {
    this.order = Math.max(this.order, time ?? 0);
    if (this.run && run !== this.run) this.remark('the task started again', time);
    if (lost > 0) this.remark(`${grouped(lost)} bytes were deleted: the log reached its maximum size`, time);
    this.run = run;
    for (const part of text.match(/[^\n]*\n|[^\n]+/g) ?? []) this.append(stream, part, time);
    this.trim();
  }

  private remark(text: string, time: Line['time']) {
    this.open.clear();
    this.append('remark', `${text}\n`, time);
  }

  private append(stream: Stream, part: string, time: Line['time']) {
    const open = this.open.get(stream);
    const raw = ((open?.raw ?? '') + part.replace('\n', '')).slice(0, MAX_LINE_LENGTH);
    const number = open?.number ?? this.count++;
    const position = open ? number - this.items[0].number : this.items.length;
    const before = this.items.at(position);
    const plain = printable(raw) + (raw.length === MAX_LINE_LENGTH ? '…' : '');
    const stamp = LEADING_TIME.exec(plain);
    const text = plain.slice(stamp?.[0].length);
    // A line is replaced instead of changed, so that a paused log stays as it is.
    this.items[position] = {
      number,
      stream,
      text,
      time: stamp?.[1] ?? before?.time ?? time,
      order: before?.order ?? this.order,
    };
    this.characters += text.length - (before?.text.length ?? 0);
    if (part.endsWith('\n')) this.open.delete(stream);
    else this.open.set(stream, { number, raw });
  }

  private trim() {
    let dropped = 0;
    while (this.items.length - dropped > MAX_KEPT_LINES || this.characters > MAX_KEPT_CHARACTERS) {
      const { number, stream, text } = this.items[dropped++];
      this.characters -= text.length;
      if (this.open.get(stream)?.number === number) this.open.delete(stream);
    }
    this.items.splice(0, dropped);
  }
}
