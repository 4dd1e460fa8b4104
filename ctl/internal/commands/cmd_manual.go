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
		Name: "manual", Usage: "read or search the manual", ArgsUsage: "[TOPIC | WORD...]",
		Description: "Without arguments, lists the topics. With a topic, shows its page, through $PAGER on a terminal. With any other word or phrase, searches all pages.",
		Action: func(x *cli.Context) error {
			all, err := manual.Pages()
			if err != nil {
				return err
			}
			if x.NArg() == 0 {
				for i := range all {
					all[i].Text = ""
				}
				return c.render(all, func() { printTopics(c.terminal) })
			}
			text := strings.Join(x.Args().Slice(), " ")
			if p, ok := manual.Lookup(all, text); ok {
				return c.render(p, func() { printManualPage(c.terminal, &p) })
			}
			return findInManual(c.terminal, all, strings.ToLower(text))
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
		return newUsageError("run `mxshieldctl manual` to list the topics", "%.40q was not found in the manual", word)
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

func printTopics(to *terminal) {
	for _, g := range manual.Index() {
		fmt.Fprintf(to.out, "%s\n", g.Name)
		for _, e := range g.Entries {
			fmt.Fprintf(to.out, "  %-16s %s\n", e.Topic, e.Subjects)
		}
		fmt.Fprintln(to.out)
	}
	fmt.Fprintln(to.out, "Run `mxshieldctl manual TOPIC` to read a page, or `mxshieldctl manual WORD` to search.")
}
