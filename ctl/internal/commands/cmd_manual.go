package commands

import (
	"cmp"
	"fmt"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/mxshield/mxshield/ctl/manual"
)

func manualCommands(c *ctl) []*cli.Command {
	return []*cli.Command{{
		Name: "manual", Usage: "show the manual, or where it speaks of a word", ArgsUsage: "[TOPIC]",
		Description: "Without TOPIC the list of all topics. Any other word is looked for in all pages. On a terminal, $PAGER shows a page.",
		Action: func(x *cli.Context) error {
			if err := checkArgCount(x, 0, 1, "manual [TOPIC]"); err != nil {
				return err
			}
			all, err := manual.Pages()
			if err != nil {
				return err
			}
			if x.NArg() == 0 {
				for i := range all {
					all[i].Text = ""
				}
				return c.render(all, func() { printTopics(c.terminal, all) })
			}
			topic := strings.TrimSuffix(strings.ToLower(x.Args().First()), ".md")
			for _, p := range all {
				if p.Topic == topic {
					return c.render(p, func() { printManualPage(c.terminal, &p) })
				}
			}
			return findInManual(c.terminal, all, topic)
		},
	}}
}

func printManualPage(to *terminal, p *manual.Page) {
	if to.file == nil || !term.IsTerminal(int(to.file.Fd())) || os.Getenv("TERM") == "dumb" {
		fmt.Fprint(to.out, p.Text)
		return
	}
	to.showInPager(p.Terminal(cmp.Or(to.width(), 80))) // A serial console reports a width of 0.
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
		return newUsageError("mxshieldctl manual lists all topics", "the manual has no topic %.40q, and the word stands nowhere in it", word)
	}
	found = found[:min(len(found), maxSearchResults)]
	return to.render(found, func() {
		w := to.newTable()
		for _, p := range found {
			fmt.Fprintf(w, "mxshieldctl manual %s\t%s\t%s\n", p.Topic, p.Heading, p.Line)
		}
		w.Flush()
	})
}

func printTopics(to *terminal, all []manual.Page) {
	w := to.newTable()
	for _, p := range all {
		fmt.Fprintf(w, "mxshieldctl manual %s\t%s\n", p.Topic, p.Title)
	}
	w.Flush()
}
