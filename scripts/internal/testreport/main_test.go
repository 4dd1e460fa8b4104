package main

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const passingTest = `{"Action":"output","Package":"p","Test":"TestA","Output":"    a_test.go:1: hidden\n"}
{"Action":"pass","Package":"p","Test":"TestA"}
`

func TestReport(t *testing.T) {
	for _, tt := range []struct {
		name, input, want string
		wantOK            bool
	}{
		{
			name: "skips are grouped by reason",
			input: passingTest +
				`{"Action":"output","Package":"p","Test":"TestB","Output":"    b_test.go:1: needs root (sudo): one\n"}
{"Action":"skip","Package":"p","Test":"TestB"}
{"Action":"output","Package":"p","Test":"TestC","Output":"    c_test.go:1: seed 1\n"}
{"Action":"output","Package":"p","Test":"TestC","Output":"    c_test.go:2: needs root (sudo): two\n"}
{"Action":"skip","Package":"p","Test":"TestC"}
{"Action":"pass","Package":"p","Elapsed":2}`,
			want:   "ok    p (2s)\n\n   2 skipped: needs root (sudo)\n1 passed, 0 failed, 2 skipped in 0s\n",
			wantOK: true,
		},
		{
			name: "a quick run names its scenarios, and counts what did not run",
			input: `{"Action":"pass","Package":"` + scenarioPackage + `","Test":"TestA/part"}
{"Action":"pass","Package":"` + scenarioPackage + `","Test":"TestA","Elapsed":3}
{"Action":"output","Package":"p","Test":"TestB","Output":"    b_test.go:1: skipped in short mode: slow\n"}
{"Action":"skip","Package":"p","Test":"TestB"}
{"Action":"output","Package":"p","Output":"ok  \tp\t(cached)\n"}
{"Action":"pass","Package":"p"}`,
			want: "ok    scripts/e2e TestA (3s)\n\n   1 cached: packages that passed before and are unchanged\n" +
				"   1 skipped: needs more time (sudo make test-slow)\n2 passed, 0 failed, 1 skipped in 0s\n",
			wantOK: true,
		},
		{
			name: "a failed test counts once",
			input: passingTest + `{"Action":"output","Package":"p","Test":"TestB","Output":"got 1, want 2\n"}
{"Action":"fail","Package":"p","Test":"TestB"}
{"Action":"fail","Package":"p"}`,
			want: "FAIL  p TestB\ngot 1, want 2\n\nFAIL  p TestB\n1 passed, 1 failed, 0 skipped in 0s\n",
		},
		{
			name: "the summary repeats the first line of each message",
			input: `{"Action":"output","Package":"p","Test":"TestB","Output":"  b.go:7: started\n  b.go:9: got\n   1\n"}
{"Action":"fail","Package":"p","Test":"TestB"}`,
			want: "FAIL  p TestB\n  b.go:7: started\n  b.go:9: got\n   1\n\n" +
				"FAIL  p TestB\n  b.go:7: started\n  b.go:9: got\n0 passed, 1 failed, 0 skipped in 0s\n",
		},
		{
			name: "a timeout shows its stack trace",
			input: passingTest + `{"Action":"output","Package":"p","Test":"TestB","Output":"panic: test timed out\n"}
{"Action":"fail","Package":"p"}`,
			want: "UNFINISHED  p TestB\npanic: test timed out\n\nFAIL  p\npanic: test timed out\n" +
				"1 passed, 1 failed, 0 skipped in 0s\n",
		},
		{
			name: "a build error is shown",
			input: `{"Action":"build-output","ImportPath":"p","Output":"undefined: x\n"}
{"Action":"fail","Package":"p"}`,
			want: "undefined: x\n\nFAIL  p\n0 passed, 1 failed, 0 skipped in 0s\n",
		},
		{name: "no tests", input: "not JSON\n", want: "not JSON\n\n0 passed, 0 failed, 0 skipped in 0s\n"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			ok := run(strings.NewReader(tt.input), &out)

			if ok != tt.wantOK {
				t.Errorf("%s: run() = %v, want %v", tt.name, ok, tt.wantOK)
			}
			if diff := cmp.Diff(tt.want, out.String()); diff != "" {
				t.Errorf("%s: report mismatch (-want +got):\n%s", tt.name, diff)
			}
		})
	}
}

func TestProgressIsShownWhileNoTestEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent, writer := io.Pipe()
		time.AfterFunc(20*time.Second, func() { writer.Close() })

		var out strings.Builder
		run(io.MultiReader(strings.NewReader(passingTest), silent), &out)

		if want := "...   1 passed, 0 failed, 0 skipped in 15s\n"; !strings.HasPrefix(out.String(), want) {
			t.Errorf("the report is %q, want it to begin with %q", &out, want)
		}
	})
}
