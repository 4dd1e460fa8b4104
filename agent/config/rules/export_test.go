package rules

import (
	"fmt"
	"strings"

	"github.com/mxshield/mxshield/agent/parse/maillog"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A RuleDoc describes a rule for the reference test. That test is in the external test package because it imports
// package config, which imports this package.
type RuleDoc struct {
	Name, Points, Description string
	Kind                      maillog.Kind
}

// RuleDocs returns the descriptions of all rules.
func RuleDocs() (docs []RuleDoc) {
	for _, r := range Defaults[1:] {
		var points []string
		for c, p := range r.Points {
			if p != 0 {
				points = append(points, fmt.Sprintf("%+g %s", p, categoryLabels[c]))
			}
		}
		docs = append(docs, RuleDoc{r.Name, strings.Join(points, ", "), r.description, r.Kind})
	}
	return docs
}

// CategoryDocs returns the display name and the JSON name of each category.
func CategoryDocs() (labels, names []string) { return categoryLabels[:], categoryNames[:] }
