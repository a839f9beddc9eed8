// What views use to change the cell.
export { ActionButton, openChange } from './change';
