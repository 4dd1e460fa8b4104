package cmdline

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestPageEscapesRoffSyntax checks that characters with a special meaning in roff are rendered literally.
func TestPageEscapesRoffSyntax(t *testing.T) {
	p := NewPage("odd", 1, "v1", `it's "odd" \n`)
	p.Section(`A "SECTION"`)
	p.Text(".TH is no macro here, 'nor is this, \\fBnor\\fR this; ~ ^ - é; `bold words` and a lone `")
	p.Item("--flag VALUE", ".so what")
	p.Example(".SH nothing", `  "quoted" \(co`)
	source := p.String()
	for l := range strings.Lines(source) {
		if strings.HasPrefix(l, ".TH is") || strings.HasPrefix(l, "'") || strings.HasPrefix(l, ".so") || strings.HasPrefix(l, ".SH nothing") {
			t.Errorf("text was emitted as a macro: %q", l)
		}
	}
	testenv.Require(t, testenv.Program("groff"))
	cmd := exec.Command("groff", "-ww", "-man", "-Tutf8", "-P-cbou")
	cmd.Stdin = strings.NewReader(source)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatal(err, string(out))
	}
	got := strings.Join(strings.Fields(string(out)), " ")
	for _, want := range []string{
		`odd - it's "odd" \n`, `A "SECTION"`, ".TH is no macro here, 'nor is this, \\fBnor\\fR this; ~ ^ - é; bold words and a lone `", "--flag VALUE .so what",
		".SH nothing", `"quoted" \(co`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("%q is missing from\n%s", want, out)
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
	if got := out.String(); got != "mx1.example.org\t\n" {
		t.Errorf("%q", got)
	}
}

func TestCompletionCandidatesForPartialLines(t *testing.T) {
	app := &cli.App{
		Name:  "p",
		Flags: []cli.Flag{&cli.StringFlag{Name: "config", Usage: "a `FILE`"}},
		Commands: []*cli.Command{
			{Name: "get", Aliases: []string{"g"}, ArgsUsage: "KEY [PLACE]", Flags: []cli.Flag{&cli.StringFlag{Name: "as", Aliases: []string{"a"}}, &cli.BoolFlag{Name: "all"}}},
			{Name: "put", ArgsUsage: "KEY...", Subcommands: nil}, {Name: "secret", Hidden: true},
		},
	}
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
		var got []string
		for _, v := range completionCandidates(app, strings.Split(line, " "), values) {
			got = append(got, v.Word)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q: %q, want %q", line, got, want)
		}
	}
}
