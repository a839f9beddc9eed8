// What views use to change the cell.
export { ActionButton, openChange } from './change';
export * as changes from './changes';
