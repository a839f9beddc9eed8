import { Title } from '../ui';
export default () => <Title heading="secrets" />;
