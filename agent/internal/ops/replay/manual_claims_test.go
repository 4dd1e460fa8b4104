package replay

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// The manual_*_test.go files check the numbers and promises of the README and of the manual's pages on scoring.
//
// A claim quotes a passage and has the steps that check it. The steps in manual_log_test.go write a log, and those in
// manual_checks_test.go replay the lines so far and check the result. A passage that a replay cannot check is listed in
// manual_elsewhere_test.go. After changing a page, change the quote and the steps of the claim that then fails.

const (
	repositoryRoot = "../../../.."

	readmePage    = "README.md"
	scoringPage   = "ctl/manual/scoring.md"
	probationPage = "ctl/manual/probation.md"
	rulesPage     = "ctl/manual/rules.md"
	glossaryPage  = "ctl/manual/glossary.md"
)

// A claim is a passage of a page, and the steps that check it.
type claim struct {
	quote string // as in the page, but without line wrapping, backquotes, bold type and link targets
	steps []logStep
}

func says(quote string, steps ...logStep) claim { return claim{quote, steps} }

func claimsByPage() map[string][]claim {
	return map[string][]claim{
		readmePage:    readmeClaims,
		scoringPage:   slices.Concat(scoreClaims, protectionClaims, situationClaims),
		probationPage: probationClaims,
		rulesPage: slices.Concat(weightClaims, thresholdClaims, creditClaims, repeatClaims, relayClaims,
			slowAttackClaims, notCountedClaims, stormClaims, spamtrapClaims, durationClaims, networkClaims,
			exemptionClaims, evidenceExampleClaims, evidenceClaims, detectorClaims),
		glossaryPage: glossaryClaims,
	}
}

var markup = regexp.MustCompile("`|\\*\\*|\\[|\\](\\([^)]*\\))?")

// plainText removes the line wrapping and the inline markup from Markdown.
func plainText(markdown string) string {
	return strings.Join(strings.Fields(markup.ReplaceAllString(markdown, "")), " ")
}

// readPage returns the text of a file, given its path in the repository.
func readPage(t *testing.T, page string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(repositoryRoot, page))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// newManualLog returns the log of an installation that is old enough to block networks.
func newManualLog(t *testing.T) *manualLog {
	t.Setenv("PATH", "") // a replay would otherwise ask this host's postconf for the local domains
	l := &manualLog{t: t, client: manualClient}
	l.run(advanceTo(-4*day), fromAddr("203.0.113.1", loginAs("postmaster")), advanceTo(0))
	return l
}

// wantQuotedOnce checks that the plain text of a page has a quote, and that the quote is unambiguous.
func wantQuotedOnce(t *testing.T, page, text, quote string) {
	t.Helper()
	quote = plainText(quote)
	if n := strings.Count(text, quote); n != 1 {
		t.Errorf("%s has this passage %d times, want once: %s", page, n, quote)
	}
}

func TestClaimsQuoteTheManual(t *testing.T) {
	for page, claims := range claimsByPage() {
		text := plainText(readPage(t, page))
		for _, c := range claims {
			wantQuotedOnce(t, page, text, c.quote)
		}
	}
}

func TestManualClaimsHoldInReplay(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	for page, claims := range claimsByPage() {
		for _, c := range claims {
			t.Run(filepath.Base(page)+"/"+subtestName(c.quote), func(t *testing.T) {
				newManualLog(t).run(c.steps...)
			})
		}
	}
}

var wordPattern = regexp.MustCompile(`\w+`)

// subtestName returns the first words of a quote, without the characters that are special to go test -run.
func subtestName(quote string) string { return strings.Join(wordPattern.FindAllString(quote, 8), " ") }

// numberPattern matches digits, number words, and periods such as "a minute".
var numberPattern = regexp.MustCompile(`(?i)\b(\d+|` +
	`(zero|one|two|three|four|five|six|seven|eight|nine|ten|eleven|twelve|[a-z]+teen|` +
	`(twen|thir|for|fif|six|seven|eigh|nine)ty|dozen|hundred|thousand|million|` +
	`second|third|(four|fif|six|seven|eigh|nin|ten)th|` +
	`once|twice|double[sd]?|half|halve[sd]|quarters?|(a|an|each|every) (minute|hour|day|week|month))\b)`)

// textBetween returns the part of text from the start of first to the start of next.
func textBetween(t *testing.T, text, first, next string) string {
	t.Helper()
	start := strings.Index(text, first)
	end := strings.Index(text, next)
	if start < 0 || end < start {
		t.Fatalf("found no passage from %q to %q", first, next)
	}
	return text[start:end]
}

// quotedBytes reports for each byte of text, which is from the given page, whether a claim or a passage quotes it.
func quotedBytes(page, text string) []bool {
	var quotes []string
	for _, c := range claimsByPage()[page] {
		quotes = append(quotes, plainText(c.quote))
	}
	for _, p := range checkedElsewhere[page] {
		quotes = append(quotes, plainText(p.quote))
	}

	isQuoted := make([]bool, len(text))
	for _, quote := range quotes {
		if start := strings.Index(text, quote); start >= 0 {
			copy(isQuoted[start:], slices.Repeat([]bool{true}, len(quote)))
		}
	}
	return isQuoted
}

func TestEveryNumberInManualIsChecked(t *testing.T) {
	readme := readPage(t, readmePage)
	_, conditions, _ := strings.Cut(readPage(t, rulesPage), "\n## Thresholds\n") // the generated tables come before
	checkedParts := map[string]string{
		scoringPage: readPage(t, scoringPage),
		rulesPage:   conditions,
		readmePage: textBetween(t, readme, "# mxshield", "Try it") +
			textBetween(t, readme, "## Limitations", "## Results") +
			textBetween(t, readme, "## How it works", "## Documentation"),
	}

	for page, markdown := range checkedParts {
		text := plainText(markdown)
		isQuoted := quotedBytes(page, text)

		numbers := numberPattern.FindAllStringIndex(text, -1)
		if len(numbers) == 0 {
			t.Errorf("%s: found no number in the checked part, want some", page)
		}
		for _, match := range numbers {
			start, end := match[0], match[1]
			if slices.Contains(isQuoted[start:end], false) {
				context := text[max(0, start-50):min(len(text), end+50)]
				t.Errorf("%s: no claim quotes %q in: %s", page, text[start:end], context)
			}
		}
	}
}

func TestPassagesCheckedElsewhereNameExistingTests(t *testing.T) {
	for page, passages := range checkedElsewhere {
		text := plainText(readPage(t, page))
		for _, p := range passages {
			wantQuotedOnce(t, page, text, p.quote)
			for _, test := range p.tests {
				if !testExists(t, test) {
					t.Errorf("there is no test %s to check: %s", test, plainText(p.quote))
				}
			}
		}
	}
}

// testExists reports whether a test such as "bpf.TestBlockExpiresOnTime" is declared in the directory that it names.
func testExists(t *testing.T, test string) bool {
	dir, name, _ := strings.Cut(test, ".")
	files, err := fs.Glob(os.DirFS(repositoryRoot), dir+"/*_test.go")
	if err != nil {
		t.Fatal(err)
	}

	return slices.ContainsFunc(files, func(file string) bool {
		return strings.Contains(readPage(t, file), "\nfunc "+name+"(t *testing.T)")
	})
}
