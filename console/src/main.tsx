// The console's entry point.

import "./styles/index.css";

import { render } from "preact";

import { followHistory } from "./route.js";
import { App } from "./shell/app.js";
import { followTheme } from "./theme.js";

followTheme();
followHistory();
render(<App />, document.body);
