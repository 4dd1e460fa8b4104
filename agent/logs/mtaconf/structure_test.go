package mtaconf

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestQueriesNameNoServer(t *testing.T) {
	var names []string
	for _, s := range servers {
		names = append(names, s.mta.String())
	}
	serverName := regexp.MustCompile("(?i)" + strings.Join(names, "|"))

	for _, path := range []string{
		"domains.go", "domain_patterns.go", "helo_name.go", "logs.go", "networks.go", "open_relay.go",
		"process_limit.go", "proxies.go", "server_settings.go",
	} {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		must(t, err)
		for node := range ast.Preorder(file) {
			if name, ok := node.(*ast.Ident); ok && serverName.MatchString(name.Name) {
				t.Errorf("%s uses %s; add a reader to that server's row instead", path, name)
			}
		}
	}
}

func TestNoOtherPackageQueriesAServer(t *testing.T) {
	// The name of Exim has other uses, so its option -bP stands for it. Looking a program up does not run it.
	query := regexp.MustCompile(`(\w*)\(?"(?:[^"\s]*/)?(postconf|doveconf|-bP)"|\.(Postconf|Doveconf)\b`)

	check := func(path string, entry fs.DirEntry, err error) error {
		must(t, err)
		if entry.Name() == "mtaconf" {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}

		text, err := os.ReadFile(path)
		for _, match := range query.FindAllStringSubmatch(string(text), -1) {
			if match[1] != "LookPath" {
				t.Errorf("%s has %s; add a query to package mtaconf instead", path, match[0])
			}
		}
		return err
	}
	must(t, filepath.WalkDir("../../../agent", check))
	must(t, filepath.WalkDir("../../../ctl", check))
}
