package commands

import (
	"cmp"
	"fmt"
	"os"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/ctl/manual"
)

func manualCommand(c *ctl) *cli.Command {
	return &cli.Command{
		Name:      "manual",
		Usage:     "read or search the manual",
		ArgsUsage: "[TOPIC | WORD...]",
		Description: "Without arguments, lists the topics. With a topic, shows its page, " +
			"through $PAGER on a terminal. With any other word or phrase, searches all pages.",
		Action: c.runManual,
	}
}

func (c *ctl) runManual(cmd *cli.Context) error {
	pages, err := manual.Pages()
	if err != nil {
		return err
	}

	if cmd.NArg() == 0 {
		for i := range pages {
			pages[i].Text = "" // The JSON output lists only the topics.
		}
		return c.render(pages, func() { printTopics(c.terminal) })
	}

	text := strings.Join(cmd.Args().Slice(), " ")
	if page, ok := manual.Lookup(pages, text); ok {
		return c.render(page, func() { printManualPage(c.terminal, &page) })
	}
	return findInManual(c.terminal, pages, strings.ToLower(text))
}

// printManualPage formats a page for the terminal and shows it in the pager. Any other output gets the Markdown source.
func printManualPage(term *terminal, page *manual.Page) {
	if term.file == nil || !isTerminal(term.file) || os.Getenv("TERM") == "dumb" {
		fmt.Fprint(term.out, page.Text)
		return
	}
	width := cmp.Or(term.width(), 80) // A serial console reports a width of 0.
	term.showInPager(page.Terminal(width))
}

// maxSearchResults is the maximum number of pages listed by a search of the manual.
const maxSearchResults = 8

// findInManual prints the pages of the manual that mention word. If there are none and word is a synonym of a command,
// such as "ban" for "block", it searches for that command instead.
func findInManual(term *terminal, pages []manual.Page, word string) error {
	found := manual.Find(pages, word)
	if command := commandSynonyms[word]; len(found) == 0 && command != "" {
		found = manual.Find(pages, "mxshieldctl "+command)
	}
	if len(found) == 0 {
		return newUsageError("run `mxshieldctl manual` to list the topics", "%.40q was not found in the manual", word)
	}

	found = found[:min(len(found), maxSearchResults)]
	return term.render(found, func() {
		table := term.newTable()
		for _, match := range found {
			table.addRow("mxshieldctl manual "+match.Topic, match.Heading, match.Line)
		}
		table.flush()
	})
}

func printTopics(term *terminal) {
	for _, group := range manual.Index() {
		term.println(group.Name)
		for _, entry := range group.Entries {
			term.printf("  %-16s %s\n", entry.Topic, entry.Purpose)
		}
		term.println()
	}
	term.println("Run `mxshieldctl manual TOPIC` to read a page, or `mxshieldctl manual WORD` to search.")
}
