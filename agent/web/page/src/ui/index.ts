// The generic parts that views are made of.
export { ErrorBoundary, LoadFailure, lazy } from './boundary';
export {
  CloseButton,
  ConfirmByName,
  Dialog,
  FormDialog,
  InfoDialog,
  openDialog,
  useCloseDialog,
} from './dialog';
export * from './form';
export * from './layout';
export { type Column, Table, useSteady } from './table';
export { Command, copy, toast } from './toast';
