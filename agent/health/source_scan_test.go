package health

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// This file finds the warnings that the agent can raise by reading its source, so that a test can compare them with
// catalog.txt. It matches syntax only: a call such as warnings.Set("disk "+name, text, nil) has the key "disk *".

// forwardedKeys are the keys of statements that pass on the warnings of another component. findKey finds the origins.
var forwardedKeys = []string{"blind *", "cluster *", "verdict *"}

// literalJoint matches the place at which a long string literal is continued on the next line.
var literalJoint = regexp.MustCompile(`" ?\+\n\s*"`)

// scanSource returns the agent's source without tests, and a position for each warning key in it. The keys are in the
// notation of catalog.txt, so a key without a constant start is "*".
func scanSource(t *testing.T) (string, map[string]token.Position) {
	t.Helper()
	var source strings.Builder
	fset := token.NewFileSet()
	packages := map[string][]*ast.File{}

	for _, dir := range []string{"..", "../../gossip"} {
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			text, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			source.Write(literalJoint.ReplaceAll(text, nil))

			file, err := parser.ParseFile(fset, path, text, parser.SkipObjectResolution)
			packages[filepath.Dir(path)] = append(packages[filepath.Dir(path)], file)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	raised := map[string]token.Position{}
	for _, files := range packages {
		scanPackage(files, func(key string, at token.Pos) { raised[key] = fset.Position(at) })
	}
	for _, key := range forwardedKeys {
		delete(raised, key)
	}
	return source.String(), raised
}

// scanPackage calls found for each warning that the files of one package raise.
func scanPackage(files []*ast.File, found func(key string, at token.Pos)) {
	defs := definitions{}
	for _, file := range files {
		for n := range ast.Preorder(file) {
			defs.record(n) // constants and functions may be declared after their use
		}
	}

	for _, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			if takesKeyFromCaller(n) {
				return false
			}

			defs.record(n) // a local definition replaces an earlier one of the same name
			prefix, key := findKey(file.Name.Name, n)
			if key != nil {
				pattern := prefix + defs.evaluate(key, 0)
				upToWildcard := strings.SplitAfter(pattern, "*")[0]
				found(upToWildcard, n.Pos())
			}
			return true
		})
	}
}

// takesKeyFromCaller reports whether n declares a function that raises the warnings of its callers.
func takesKeyFromCaller(n ast.Node) bool {
	f, ok := n.(*ast.FuncDecl)
	if !ok {
		return false
	}
	isWarningsMethod := f.Recv != nil && types.ExprString(f.Recv.List[0].Type) == "*Warnings"
	hasOwnKey := f.Name.Name == "WarnUnenforced"
	return (isWarningsMethod && !hasOwnKey) || f.Name.Name == "ServeWithRetry"
}

// isWarnings reports whether e is a variable or field whose name ends in "warnings".
func isWarnings(e ast.Expr) bool {
	name := strings.ToLower(types.ExprString(e))
	return strings.HasSuffix(name, "warnings")
}

// findKey returns the key of the warning that node raises, or nil. Forwarding adds the prefix to the key.
func findKey(pkg string, node ast.Node) (prefix string, key ast.Expr) {
	switch node := node.(type) {
	case *ast.AssignStmt: // warnings[key] = text
		element, ok := node.Lhs[0].(*ast.IndexExpr)
		switch {
		case !ok:
		case isWarnings(element.X):
			return "", element.Index
		case pkg == "datapath" && types.ExprString(element.X) == "all":
			return "blind ", element.Index
		case pkg == "cluster" && types.ExprString(element.X) == "affected":
			return "cluster ", element.Index
		}
	case *ast.CallExpr: // warnings.Set(key, ...), or a function that takes a key
		name := types.ExprString(node.Fun)
		method, ok := node.Fun.(*ast.SelectorExpr)
		onWarnings := ok && isWarnings(method.X)
		switch {
		case onWarnings && slices.Contains([]string{"Warn", "WarnEvent", "Set", "Check"}, method.Sel.Name):
			return "", node.Args[0]
		case onWarnings && method.Sel.Name == "WarnAll":
			anySuffix := &ast.BadExpr{} // the argument is only the start of the keys
			return "", &ast.BinaryExpr{X: node.Args[0], Op: token.ADD, Y: anySuffix}
		case onWarnings && method.Sel.Name == "ServeWithRetry":
			return "", node.Args[1]
		case pkg == "wiring" && name == "serveSocket", pkg == "health" && name == "w.WarnEvent":
			return "", node.Args[0]
		case strings.HasSuffix(name, "alarms.raise"), pkg == "cluster" && name == "addProblem":
			return "cluster ", node.Args[0]
		}
	case *ast.KeyValueExpr:
		if (pkg == "score" || pkg == "engine") && types.ExprString(node.Key) == "Key" { // a field of Notice
			return "verdict ", node.Value
		}
	}
	return "", nil
}

// definitions maps a name to its most recently visited value. The value of a parameter or a range variable is nil.
type definitions map[string]ast.Expr

// record notes the names that n defines. A function that only returns an expression stands for that expression.
func (d definitions) record(n ast.Node) {
	switch n := n.(type) {
	case *ast.Field:
		for _, name := range n.Names {
			d[name.Name] = nil
		}
	case *ast.RangeStmt:
		for _, variable := range []ast.Expr{n.Key, n.Value} {
			if name, ok := variable.(*ast.Ident); ok {
				d[name.Name] = nil
			}
		}
	case *ast.ValueSpec:
		for i, value := range n.Values {
			d[n.Names[i].Name] = value
		}
	case *ast.AssignStmt:
		for i, value := range n.Rhs {
			d[types.ExprString(n.Lhs[i])] = value
		}
	case *ast.FuncDecl:
		if n.Body == nil || len(n.Body.List) != 1 {
			return
		}
		if r, ok := n.Body.List[0].(*ast.ReturnStmt); ok && len(r.Results) == 1 {
			d[n.Name.Name] = r.Results[0]
		}
	}
}

// evaluate returns the constant start of a string expression, followed by "*" if the expression has a variable part.
func (d definitions) evaluate(e ast.Expr, depth int) string {
	switch e := e.(type) {
	case *ast.BasicLit:
		if s, err := strconv.Unquote(e.Value); err == nil {
			return s
		}
	case *ast.BinaryExpr:
		return d.evaluate(e.X, depth) + "*"
	case *ast.Ident:
		if depth < 3 { // a variable may be defined in terms of itself
			return d.evaluate(d[e.Name], depth+1)
		}
	case *ast.CallExpr:
		if types.ExprString(e.Fun) == "fmt.Sprintf" {
			return strings.ReplaceAll(d.evaluate(e.Args[0], depth), "%", "*")
		}
		return d.evaluate(e.Fun, depth)
	}
	return "*"
}
