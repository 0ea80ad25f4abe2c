// Components import their style sheets, which build.mjs bundles into style.css.
declare module "*.css";
