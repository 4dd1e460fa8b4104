package score

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "write the table of rules into the manual")

func TestManualListsCurrentRules(t *testing.T) {
	const path, head = "../../../../ctl/manual/score.md", "it.\n\n" // the table is the last element of the page
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	text := string(b)
	from := strings.Index(text, "## The rules")
	from += strings.Index(text[from:], head) + len(head)
	if text[from:] == rulesInMarkdown() {
		return
	}
	if !*update {
		t.Fatal("the table in ctl/manual/score.md is out of date: go test ./agent/internal/detect/score -run TestManualListsCurrentRules -update")
	}
	if err := os.WriteFile(path, []byte(text[:from]+rulesInMarkdown()), 0o644); err != nil {
		t.Fatal(err)
	}
}

// rulesInMarkdown returns the table of rules in the format of the manual.
func rulesInMarkdown() string {
	s := "| rule | points | when |\n|---|---|---|\n"
	for i := range defaultRules[1:] {
		r, points := &defaultRules[i+1], ""
		for c, p := range r.points {
			if p == 0 {
				continue
			}
			if points != "" {
				points += ", "
			}
			points += fmt.Sprintf("%+g %s", p, Category(c))
		}
		if points == "" {
			points = "0"
		}
		s += fmt.Sprintf("| %s | %s | %s |\n", r.name, points, r.description)
	}
	return s
}
