// The editor for one or several files, with the plan beside it.
import '../../css/editor.css';
import type { ComponentChildren } from 'preact';
import { useMemo, useState } from 'preact/hooks';
import type { Schema } from '../../api';
import { plural } from '../../lib/format';
import { type Children, Columns, lazy } from '../../ui';
import type { Check } from './check';
import type { CodeProps } from './code';
import { type Plan, PlanSection } from './plan';

const Code = lazy<CodeProps>(() => import('./code'));

type Message = Schema<'Diagnostic'>;
type File = Schema<'SourceFile'>;

interface EditorProps extends Children {
  files: File[];
  language: CodeProps['language'];
  example?: string;
  onEdit: (path: string, text: string) => void;
  check: Check<Plan>;
  /** Stands in for the plan while there is nothing to check. */
  idle: string;
  /** Sections above the plan. The children follow the plan. */
  before?: ComponentChildren;
  /** Follows the text. */
  below?: ComponentChildren;
}

function byFile(files: File[], plan?: Plan) {
  return files.map(({ path }) => {
    const isHere = (message: Message) => (message.file ?? files[0].path) === path;
    return { errors: plan?.errors.filter(isHere) ?? [], notes: plan?.notes.filter(isHere) ?? [] };
  });
}

export function FilesEditor({
  files,
  language,
  example,
  onEdit,
  check,
  idle,
  before,
  below,
  children,
}: EditorProps) {
  const [chosen, setChosen] = useState<string | null>(null);
  const [jump, setJump] = useState<Message>();
  const shown = files.find(({ path }) => path === chosen) ?? files[0];
  // The editor moves its marks along with the text, until the next plan replaces them.
  const messages = useMemo(
    () => byFile(files, check.data),
    [check.data, files.map(({ path }) => path).join()],
  );

  function show(path: string | null, place?: Message) {
    setChosen(path);
    setJump(place && { ...place });
  }

  const aside = (
    <>
      {before}
      <PlanSection check={check} idle={idle} onJump={(message) => show(message.file, message)}>
        {children}
      </PlanSection>
    </>
  );

  return (
    <Columns aside={aside}>
      <div class="editor-files">
        {files.length > 1 && (
          <div class="chips" role="group" aria-label="Files">
            {files.map(({ path }, i) => (
              <button key={path} class="mono" aria-pressed={path === shown.path} onClick={() => show(path)}>
                {path}
                {messages[i].errors.length > 0 && (
                  <span class="bad"> {plural(messages[i].errors.length, 'error')}</span>
                )}
              </button>
            ))}
          </div>
        )}
        {/* Each file has its own editor, which keeps its cursor and its undo history. */}
        {files.map(({ path, text }, i) => (
          <div key={path} hidden={path !== shown.path}>
            <Code
              label={path}
              language={language}
              example={example}
              value={text}
              onChange={(edited) => onEdit(path, edited)}
              jump={path === shown.path ? jump : undefined}
              {...messages[i]}
            />
          </div>
        ))}
        {below}
      </div>
    </Columns>
  );
}
