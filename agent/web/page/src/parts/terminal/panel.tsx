// The content of the terminal's dialog.
import '../../css/operate.css';
import type { Terminal } from '@xterm/xterm';
import { useId, useLayoutEffect, useRef, useState } from 'preact/hooks';
import { useObstacle } from '../../api';
import type { TaskPath } from '../../lib/address';
import { warnBeforeLeaving } from '../../lib/leaving';
import { wordsOf } from '../../lib/names';
import { Button, Buttons, Checkbox, CloseButton, ErrorNote, Form, TextInput } from '../../ui';
import { type TerminalEvent, connect } from './connection';
import { Screen } from './screen';

const READER_SETTING = 'screen reader';
/** Leaves the alternate screen, and resets the modes that the last program may have left behind. */
const RESET_MODES = '\x18\x1b[?1047l\x1b[?1000l\x1b[!p';
/** Keys that phones lack, with their labels and what they send. */
const KEYS = [
  { label: 'Ctrl-C', text: '\x03' },
  { label: 'Ctrl-D', text: '\x04' },
  { label: 'Tab', text: '\t' },
  { label: 'Esc', text: '\x1b' },
  { label: '←', name: 'Left', text: '\x1b[D' },
  { label: '↓', name: 'Down', text: '\x1b[B' },
  { label: '↑', name: 'Up', text: '\x1b[A' },
  { label: '→', name: 'Right', text: '\x1b[C' },
];

function PhoneKeys({ terminal }: { terminal: Terminal }) {
  const press = (text: string) =>
    terminal.input(terminal.modes.applicationCursorKeysMode ? text.replace('[', 'O') : text);
  return (
    // If a key took the focus, the phone would hide its keyboard.
    <div class="terminal-keys" role="group" aria-label="Keys" onMouseDown={(event) => event.preventDefault()}>
      {KEYS.map(({ label, name, text }) => (
        <Button key={label} aria-label={name} onClick={() => press(text)}>
          {label}
        </Button>
      ))}
    </div>
  );
}

/** Whether a key belongs to the connected terminal. The browser handles all others. */
function takesKey(terminal: Terminal, event: KeyboardEvent): boolean {
  if (event.key === 'Tab' && event.shiftKey) return false;
  if (event.ctrlKey && event.key === 'c' && terminal.hasSelection()) {
    // The browser copies the selection first. The next Ctrl-C then interrupts the command.
    setTimeout(() => terminal.clearSelection());
    return false;
  }
  // In screen reader mode, xterm.js would let these close the dialog and move the focus.
  if (event.key === 'Escape' || event.key === 'Tab') event.preventDefault();
  return true;
}

function Status({ event }: { event: TerminalEvent }) {
  const obstacle = useObstacle();
  const { started, ended, error } = event;
  if (error) return <>Not connected.</>;
  if (ended?.signal) return <>The command was killed by signal {ended.signal}.</>;
  if (ended) return <>The command exited{ended.code != null && ` with code ${ended.code}`}.</>;
  if (!started) return <>Connecting…</>;
  return (
    <>
      {obstacle ? <span class="wait">{obstacle}</span> : 'Connected.'} <kbd>Shift</kbd> <kbd>Tab</kbd> leaves
      the terminal.
    </>
  );
}

export default function TerminalPanel({ task }: { task: TaskPath }) {
  const element = useRef<HTMLDivElement>(null);
  const statusId = useId();
  const [screen, setScreen] = useState<Screen>();
  const [event, setEvent] = useState<TerminalEvent>({});
  const [attempt, setAttempt] = useState<{ command: string[] }>({ command: [] });
  const [program, setProgram] = useState('');
  const [hasOutput, setHasOutput] = useState(false);
  const [isForReader, setForReader] = useState(localStorage.getItem(READER_SETTING) === 'on');
  const isOver = Boolean(event.ended || event.error);
  const terminal = screen?.terminal;

  // The dialog opens after the effects of its content, and the screen needs its size.
  useLayoutEffect(() => {
    let created: Screen | undefined;
    const frame = requestAnimationFrame(() => {
      if (!element.current) return;
      created = new Screen(element.current);
      created.terminal.textarea?.setAttribute('aria-describedby', statusId);
      setScreen(created);
    });
    return () => {
      cancelAnimationFrame(frame);
      created?.dispose();
    };
  }, []);

  useLayoutEffect(() => {
    if (!screen) return;
    screen.terminal.focus();
    return connect(task, attempt.command, screen, (event) => {
      setEvent(event);
      setHasOutput((had) => had || Boolean(event.started));
    });
  }, [screen, attempt]);

  useLayoutEffect(() => {
    if (!terminal) return;
    terminal.attachCustomKeyEventHandler((key) => !isOver && takesKey(terminal, key));
    if (!isOver) return warnBeforeLeaving();
  }, [terminal, isOver]);

  useLayoutEffect(() => {
    localStorage.setItem(READER_SETTING, isForReader ? 'on' : 'off');
    if (terminal) terminal.options.screenReaderMode = isForReader;
  }, [terminal, isForReader]);

  function reconnect() {
    screen?.skip();
    if (hasOutput) terminal?.writeln(RESET_MODES);
    setEvent({});
    setAttempt({ command: wordsOf(program) });
  }

  const asksForProgram = event.error && !hasOutput;
  return (
    <div class="terminal-panel">
      <ErrorNote error={event.error} />
      {asksForProgram && (
        <Form submit="Reconnect" onSubmit={reconnect}>
          <TextInput label="Program" placeholder="bash or sh" value={program} onChange={setProgram} />
        </Form>
      )}
      <div class="terminal-bar">
        <p id={statusId} class="soft" role="status">
          <Status event={event} />
        </p>
        <Checkbox label="Screen reader mode" value={isForReader} onChange={setForReader} />
        <Buttons>
          {isOver && !asksForProgram && (
            <Button kind="main" onClick={reconnect}>
              Reconnect
            </Button>
          )}
          <CloseButton />
        </Buttons>
      </div>
      <div class="terminal-frame">
        <div ref={element} />
      </div>
      {terminal && <PhoneKeys terminal={terminal} />}
    </div>
  );
}
