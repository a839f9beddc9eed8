// Edited files, the version that they are based on, and what happens if somebody else replaces that version.
import { applyPatch, structuredPatch } from 'diff';
import { useEffect, useMemo } from 'preact/hooks';
import type { Schema } from '../../api';
import { useDraft } from '../../lib/draft';
import { Button, Buttons, type Children, Note, Section } from '../../ui';
import { FileDiffs } from '../diff';

const MERGE_OPTIONS = { context: 2, timeout: 500 };

type File = Schema<'SourceFile'>;

/** Files as the cell has them. `read` identifies the version in requests. */
interface Version<Read> {
  read: Read;
  files: File[];
}

export interface FilesDraft<Read> {
  base: Version<Read>;
  /** All files, with the user's edits. */
  files: File[];
  /** The files that differ from the base. */
  changed: File[];
  /** The cell's version, if it is no longer the base. */
  theirs?: Version<Read>;
  edit: (path: string, text: string) => void;
  /** Continues with these files, and with the cell's version as their base. */
  rebase: (files: File[]) => void;
  discard: () => void;
}

const textIn = (files: File[], path: string) => files.find((file) => file.path === path)?.text;
const differing = (files: File[], base: File[]) =>
  files.filter(({ path, text }) => text !== textIn(base, path));

/** Without edits, the draft follows `current`. */
export function useFilesDraft<Read>(key: string, current: Version<Read>): FilesDraft<Read> {
  const [stored, setStored] = useDraft<{ base: Version<Read>; files: File[] }>(key);
  const { base, files } = stored ?? { base: current, files: current.files };
  const changed = differing(files, base.files);
  const store = (base: Version<Read>, files: File[]) =>
    setStored(differing(files, base.files).length > 0 ? { base, files } : undefined);

  // The cell can have the edited files already, if the response to their release was lost.
  const isReleased = stored !== undefined && differing(changed, current.files).length === 0;
  useEffect(() => {
    if (isReleased) setStored(undefined);
  }, [isReleased]);

  return {
    base,
    files,
    changed,
    theirs: JSON.stringify(base.read) === JSON.stringify(current.read) ? undefined : current,
    edit(path, text) {
      const edited = files.map((file) => (file.path === path ? { path, text } : file));
      store(base, edited);
    },
    rebase: (files) => store(current, files),
    discard: () => setStored(undefined),
  };
}

/** Applies their changes to the user's files. Returns null if both have changed the same place. */
function merge(base: File[], mine: File[], theirs: File[]): File[] | null {
  const merged = [];
  for (const { path, text } of theirs) {
    const before = textIn(base, path) ?? '';
    const patch = structuredPatch('', '', before, text, '', '', MERGE_OPTIONS);
    const both = patch ? applyPatch(textIn(mine, path) ?? '', patch) : false;
    if (both === false) return null;
    merged.push({ path, text: both });
  }
  return merged;
}

interface ConflictProps<Read> extends Children {
  draft: FilesDraft<Read>;
  theirs: Version<Read>;
}

/** Shows what somebody else has changed, and lets the user choose how to go on. The children say what happened. */
export function Conflict<Read>({ draft, theirs, children }: ConflictProps<Read>) {
  const { base, files, changed } = draft;
  const merged = useMemo(() => merge(base.files, files, theirs.files), [base, files, theirs.files]);
  const contested = differing(base.files, theirs.files).filter(({ path }) => textIn(changed, path) != null);
  const isRemoved = ({ path }: File) => textIn(theirs.files, path) === undefined;
  const mine = theirs.files.map(({ path, text }) => ({ path, text: textIn(changed, path) ?? text }));
  return (
    <Section heading="Changed while you were editing">
      <div class="editor-conflict">
        <p class="wait note" role="alert">
          {children} Your text is kept.
        </p>
        <FileDiffs before={base.files} after={theirs.files} />
        {contested.filter(isRemoved).map(({ path }) => (
          <Note>
            <code>{path}</code> no longer exists. Copy what you need from it before you continue.
          </Note>
        ))}
        {contested.length > 0 && (
          <Note>
            If you continue with your text, it replaces their version of the files that you have edited.
          </Note>
        )}
        <Buttons>
          {contested.length > 0 && merged && (
            <Button kind="main" onClick={() => draft.rebase(merged)}>
              Merge their changes
            </Button>
          )}
          <Button onClick={() => draft.rebase(mine)}>Continue with my text</Button>
        </Buttons>
      </div>
    </Section>
  );
}
