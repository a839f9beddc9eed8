import { toast } from '../ui';
export const openSearch = () => toast('Search');
