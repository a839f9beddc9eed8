// A terminal emulator for output that cannot be trusted.
import '@xterm/xterm/css/xterm.css';
import { FitAddon } from '@xterm/addon-fit';
import { type ITheme, Terminal } from '@xterm/xterm';

const SCROLLBACK_LINES = 5000;
/** The operating system commands for titles, the palette, links and the clipboard. */
const IGNORED_COMMANDS = [0, 1, 2, 4, 8, 10, 11, 12, 52, 104, 110, 111, 112];
/** xterm.js repeats these control sequences as often as their parameter says, which can take hours. */
const REPEATED_SEQUENCES = {
  L: 'rows',
  M: 'rows',
  S: 'rows',
  T: 'rows',
  I: 'cols',
  Z: 'cols',
  b: 'cols',
} as const;
/** xterm.js lets the browser run only between two writes. */
const SLICE_LENGTH = 2048;
/** A cell would keep any number of combining characters. */
const EXCESS_MARKS = /([\p{M}\p{Cf}]{8})[\p{M}\p{Cf}]+/gu;

function themeOf(element: HTMLElement): ITheme {
  const { color, backgroundColor } = getComputedStyle(element);
  return {
    foreground: color,
    background: backgroundColor,
    cursor: color,
    cursorAccent: backgroundColor,
    selectionBackground: '#6d819866',
  };
}

export class Screen {
  readonly terminal: Terminal;
  /** The length of the output that has not been drawn yet. */
  backlog = 0;
  private readonly disposed = new AbortController();
  private readonly decoder = new TextDecoder();
  private waiting: string[] = [];

  constructor(element: HTMLElement) {
    const { fontFamily, fontSize } = getComputedStyle(element);
    // All window reports are off by default.
    const terminal = new Terminal({
      fontFamily,
      fontSize: parseFloat(fontSize),
      theme: themeOf(element),
      minimumContrastRatio: 4.5,
      scrollback: SCROLLBACK_LINES,
      logLevel: 'off',
    });
    this.terminal = terminal;
    for (const command of IGNORED_COMMANDS) terminal.parser.registerOscHandler(command, () => true);
    for (const [final, limit] of Object.entries(REPEATED_SEQUENCES))
      terminal.parser.registerCsiHandler({ final }, ([count]) => Number(count) > terminal[limit]);

    const fitter = new FitAddon();
    terminal.loadAddon(fitter);
    terminal.open(element);
    fitter.fit();
    const observer = new ResizeObserver(() => fitter.fit());
    observer.observe(element);
    const { signal } = this.disposed;
    signal.addEventListener('abort', () => observer.disconnect());
    const recolour = () => (terminal.options.theme = themeOf(element));
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', recolour, { signal });
  }

  write(bytes: ArrayBuffer) {
    const text = this.decoder.decode(bytes, { stream: true }).replace(EXCESS_MARKS, '$1');
    const isIdle = this.backlog === 0;
    for (let start = 0; start < text.length; start += SLICE_LENGTH)
      this.waiting.push(text.slice(start, start + SLICE_LENGTH));
    this.backlog += text.length;
    if (isIdle) this.drawNext();
  }

  /** Drops the output that has not been drawn yet. */
  skip() {
    for (const slice of this.waiting.splice(0)) this.backlog -= slice.length;
  }

  dispose() {
    this.skip();
    this.disposed.abort();
    this.terminal.dispose();
  }

  private drawNext() {
    const slice = this.waiting.shift();
    if (slice === undefined) return;
    this.terminal.write(slice, () => {
      this.backlog -= slice.length;
      this.drawNext();
    });
  }
}
