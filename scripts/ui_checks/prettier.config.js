export default {
  printWidth: 100,
  // htm drops white space at the end of a line, so breaking a template would join its words.
  embeddedLanguageFormatting: "off",
};
