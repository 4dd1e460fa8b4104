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

func printManualPage(to *terminal, p *manual.Page) {
	if to.file == nil || !isTerminal(to.file) || os.Getenv("TERM") == "dumb" {
		fmt.Fprint(to.out, p.Text)
		return
	}
	width := cmp.Or(to.width(), 80) // A serial console reports a width of 0.
	to.showInPager(p.Terminal(width))
}

// maxSearchResults is the maximum number of pages listed by a search of the manual.
const maxSearchResults = 8

// findInManual prints the pages of the manual that mention word. If there are none and word is a synonym of a command,
// such as "ban" for "block", it searches for that command instead.
func findInManual(to *terminal, all []manual.Page, word string) error {
	found := manual.Find(all, word)
	if other := commandSynonyms[word]; len(found) == 0 && other != "" {
		found = manual.Find(all, "mxshieldctl "+other)
	}
	if len(found) == 0 {
		return newUsageError("run `mxshieldctl manual` to list the topics", "%.40q was not found in the manual", word)
	}

	found = found[:min(len(found), maxSearchResults)]
	return to.render(found, func() {
		table := to.newTable()
		for _, match := range found {
			table.addRow("mxshieldctl manual "+match.Topic, match.Heading, match.Line)
		}
		table.flush()
	})
}

func printTopics(to *terminal) {
	for _, group := range manual.Index() {
		to.println(group.Name)
		for _, entry := range group.Entries {
			to.printf("  %-16s %s\n", entry.Topic, entry.Subjects)
		}
		to.println()
	}
	to.println("Run `mxshieldctl manual TOPIC` to read a page, or `mxshieldctl manual WORD` to search.")
}
