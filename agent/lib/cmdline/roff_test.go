package cmdline

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// TestPageEscapesRoffSyntax checks that characters with a special meaning in roff are rendered literally.
func TestPageEscapesRoffSyntax(t *testing.T) {
	page := NewPage("odd", 1, "v1", `it's "odd" \n`)
	page.Section(`A "SECTION"`)
	page.Text(".TH is no macro here, 'nor is this, \\fBnor\\fR this; ~ ^ - é; `bold words` and a lone `")
	page.Item("--flag VALUE", ".so what")
	page.Example(".SH nothing", `  "quoted" \(co`)
	source := page.String()

	for line := range strings.Lines(source) {
		for _, text := range []string{".TH is", "'", ".so", ".SH nothing"} {
			if strings.HasPrefix(line, text) {
				t.Errorf("line %q is a macro, want it escaped", line)
			}
		}
	}

	testenv.Require(t, testenv.Program("groff"))
	cmd := exec.Command("groff", "-ww", "-man", "-Tutf8", "-P-cbou")
	cmd.Stdin = strings.NewReader(source)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("groff: %v\n%s", err, out)
	}

	got := strings.Join(strings.Fields(string(out)), " ")
	for _, want := range []string{
		`odd - it's "odd" \n`,
		`A "SECTION"`,
		".TH is no macro here, 'nor is this, \\fBnor\\fR this; ~ ^ - é; bold words and a lone `",
		"--flag VALUE .so what",
		".SH nothing",
		`"quoted" \(co`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the rendered page is\n%s\nwant it to contain %q", out, want)
		}
	}
}

// TestCompleteOmitsUnsafeWords checks that a shell cannot be made to execute an untrusted candidate, such as a peer's
// node name.
func TestCompleteOmitsUnsafeWords(t *testing.T) {
	app := &cli.App{Commands: []*cli.Command{{Name: "get", ArgsUsage: "NODE"}}}
	var out strings.Builder

	Complete(&out, app, []string{"get", ""}, func(*Request) []Value {
		return Words("mx1.example.org", "$(reboot)", "a;b", "`x`", "a b", "a\nb")
	})

	if got, want := out.String(), "mx1.example.org\t\n"; got != want {
		t.Errorf("Complete wrote %q, want %q", got, want)
	}
}

func TestCompletionCandidatesForPartialLines(t *testing.T) {
	app := &cli.App{
		Name:  "p",
		Flags: []cli.Flag{&cli.StringFlag{Name: "config", Usage: "a `FILE`"}},
		Commands: []*cli.Command{
			{
				Name:      "get",
				Aliases:   []string{"g"},
				ArgsUsage: "KEY [PLACE]",
				Flags:     []cli.Flag{&cli.StringFlag{Name: "as", Aliases: []string{"a"}}, &cli.BoolFlag{Name: "all"}},
			},
			{Name: "put", ArgsUsage: "KEY..."},
			{Name: "secret", Hidden: true},
		},
	}

	// The only candidate for a value describes the request, as WANTED/COMMAND/ARGUMENTS/CONFIG. The word to complete is
	// the last one of each line, and is empty after a space.
	values := func(r *Request) []Value {
		return Words(r.Wants + "/" + r.Command + "/" + strings.Join(r.Args, ",") + "/" + r.Flags["config"])
	}

	for line, want := range map[string]string{
		"":                      "get put",
		"g":                     "get",
		"get ":                  "KEY/get//",
		"g ":                    "KEY/get//",
		"--config x get a ":     "PLACE/get/a/x",
		"--config=x get a b ":   "",
		"get --as ":             "as/get//",
		"get -a x --all ":       "KEY/get//",
		"get --al":              "--all",
		"put a b ":              "KEY/put/a,b/",
		"put -- --x ":           "KEY/put/--x/",
		"--config ":             "FILE///",
		"--conf":                "--config",
		"--unknown get --as=as": "--as=as/get//",
	} {
		candidates := completionCandidates(app, strings.Split(line, " "), values)

		var got []string
		for _, v := range candidates {
			got = append(got, v.Word)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("candidates for %q = %q, want %q", line, got, want)
		}
	}
}
