// Shows the stops, removals and restores that the cell is carrying out.
import type { Schema } from '../api';
import { sentence } from '../lib/format';

export type Operation = Schema<'OperationItem'>;

export const isOpenOperation = ({ state }: Operation) => state === 'stopping' || state === 'changing_data';

export function OperationNotice({
  operation: { headline, progress, trouble, hint },
}: {
  operation: Operation;
}) {
  return (
    <p role="status" class={trouble ? 'reason bad' : 'reason'}>
      {sentence(`${headline}: ${progress}`)} {trouble && sentence(hint)}
    </p>
  );
}
