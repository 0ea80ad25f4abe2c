// The shared components. Design tokens and utility classes are in `styles/`.

export { Button, CopyButton, copyText } from "./button.js";
export { ConfirmDialog, Dialog } from "./dialog.js";
export { Field, useFocus } from "./field.js";
export { Icon, type IconNode } from "./icon.js";
export { useKeyInput } from "./key-input.js";
export { Menu, type MenuItem, Popover } from "./menu.js";
export { NodeLink, NodeState } from "./node.js";
export { Card, CliHint, Heading, PageHeader, type PageProps, useTitle } from "./page.js";
export { Empty, Failure, Loading, Notice } from "./states.js";
export { type Head, Table } from "./table.js";
export { Tabs } from "./tabs.js";
export { toast } from "./toast.js";
export { Badge, Meter, Stat, type Tone } from "./values.js";
