import { visible } from "../text.js";
import { CopyButton } from "../ui/index.js";
import "./backups.css";

/** A command or a setting to copy. */
export function Snippet({ text, label }: { text: string; label: string }) {
  return (
    <div class="backup-snippet">
      <code>{text.split("\n").map(visible).join("\n")}</code>
      <CopyButton text={text} label={label} />
    </div>
  );
}
