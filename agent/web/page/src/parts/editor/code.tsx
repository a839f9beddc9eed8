// CodeMirror as a component. This module is large, so only `files.tsx` imports it, on demand.
import { defaultKeymap, history, historyKeymap } from '@codemirror/commands';
import { yaml } from '@codemirror/lang-yaml';
import { HighlightStyle, StreamLanguage, syntaxHighlighting } from '@codemirror/language';
import { toml } from '@codemirror/legacy-modes/mode/toml';
import { type Diagnostic, lintGutter, setDiagnostics } from '@codemirror/lint';
import { searchKeymap } from '@codemirror/search';
import { Annotation, type Extension, type Text } from '@codemirror/state';
import { EditorView, highlightSpecialChars, keymap, lineNumbers, placeholder } from '@codemirror/view';
import { tags } from '@lezer/highlight';
import { useLayoutEffect, useRef } from 'preact/hooks';
import type { Schema } from '../../api';

type Message = Schema<'Diagnostic'>;
type Place = Pick<Message, 'line' | 'column'>;

export interface CodeProps {
  label: string;
  language: 'yaml' | 'toml';
  /** Shown while the text is empty. */
  example?: string;
  value: string;
  onChange: (value: string) => void;
  errors: Message[];
  notes: Message[];
  /** The cursor moves there whenever this is a new object. */
  jump?: Place;
}

/** Marks the changes that come from the `value` prop. */
const fromProps = Annotation.define<true>();

const COLOURS = HighlightStyle.define([
  { tag: [tags.propertyName, tags.atom], color: 'var(--used)' },
  { tag: [tags.labelName, tags.typeName, tags.keyword], color: 'var(--lost)' },
  { tag: [tags.comment, tags.punctuation], color: 'var(--faint)' },
]);

/** The key Tab is not bound, so that it leaves the editor as it leaves any other field. */
function extensions({ label, language, example }: CodeProps): Extension {
  return [
    lineNumbers(),
    lintGutter(),
    history(),
    highlightSpecialChars(),
    keymap.of([...defaultKeymap, ...historyKeymap, ...searchKeymap]),
    language === 'yaml' ? yaml() : StreamLanguage.define(toml),
    syntaxHighlighting(COLOURS),
    example ? placeholder(example) : [],
    EditorView.contentAttributes.of({ 'aria-label': label, tabindex: '0' }),
  ];
}

/** The range from a place to the end of its line. The text may have become shorter since it was checked. */
function rangeAt(text: Text, place: Place) {
  const line = text.line(Math.max(1, Math.min(place.line ?? 1, text.lines)));
  const offset = place.column ? place.column - 1 : Math.max(0, line.text.search(/\S/));
  return { from: Math.min(line.from + offset, line.to), to: line.to };
}

function marks(text: Text, messages: Message[], severity: Diagnostic['severity']): Diagnostic[] {
  return messages
    .filter(({ line }) => line != null)
    .map((item) => ({
      ...rangeAt(text, item),
      severity,
      message: item.hint ? `${item.message}\n${item.hint}` : item.message,
    }));
}

export default function Code(props: CodeProps) {
  const { value, errors, notes, jump } = props;
  const frame = useRef<HTMLDivElement>(null);
  const editor = useRef<EditorView>(undefined);
  const latest = useRef(props);
  latest.current = props;

  useLayoutEffect(() => {
    const report = EditorView.updateListener.of(({ docChanged, transactions, state: { doc } }) => {
      if (!docChanged || transactions.some((transaction) => transaction.annotation(fromProps))) return;
      // An edit must not change every line of a file that was written on Windows.
      const lineEnd = latest.current.value.includes('\r\n') ? '\r\n' : '\n';
      latest.current.onChange(doc.sliceString(0, doc.length, lineEnd));
    });
    const parent = frame.current ?? undefined;
    const view = new EditorView({ parent, doc: value, extensions: [extensions(props), report] });
    editor.current = view;
    return () => view.destroy();
  }, []);

  useLayoutEffect(() => {
    const view = editor.current;
    if (!view || view.state.toText(value).eq(view.state.doc)) return;
    const changes = { from: 0, to: view.state.doc.length, insert: value };
    view.dispatch({ changes, annotations: fromProps.of(true) });
  }, [value]);

  useLayoutEffect(() => {
    const view = editor.current;
    if (!view) return;
    const { doc } = view.state;
    view.dispatch(setDiagnostics(view.state, [...marks(doc, errors, 'error'), ...marks(doc, notes, 'info')]));
  }, [errors, notes]);

  useLayoutEffect(() => {
    const view = editor.current;
    if (!view || !jump) return;
    const { from } = rangeAt(view.state.doc, jump);
    view.focus();
    view.dispatch({ selection: { anchor: from }, effects: EditorView.scrollIntoView(from, { y: 'center' }) });
  }, [jump]);

  return <div ref={frame} class="code-editor" />;
}
