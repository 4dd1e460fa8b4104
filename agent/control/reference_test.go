package control

import (
	"cmp"
	"encoding"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"net/netip"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/scripts/reference"
)

// The tests in this file generate the tables of the API reference from the code and from the descriptions below.
// reference.Check fails if the manual has a different text.

// routeDoc documents one route. The request and the response are a value of the JSON type, a description of a body that
// is not JSON, or nil.
type routeDoc struct {
	pattern, params   string
	request, response any
	purpose           string
}

const listParams = "within cause kind origin all limit after"

var routeDocs = []routeDoc{
	{"GET /v1/status", "", nil, Status{}, "Get the agent's status and warnings."},
	{
		"GET /v1/list", listParams, nil, List{},
		"List blocklist entries, newest first. `within` is a CIDR range, `origin` is a node, " +
			"`all` includes entries that are not in effect, and `after` is the `next` value of the previous page.",
	},
	{
		"GET /v1/groups", "by sort " + listParams, nil, Groups{},
		"Count blocks by `net`, `as`, `country` or `cause`, sorted by `blocks`, `drops` or `senders`.",
	},
	{
		"GET /v1/why", "prefix local", nil, Why{},
		"Explain whether, why and on which nodes an IP address or network is blocked. With `local=1`, ask no peer.",
	},
	{
		"POST /v1/ask", "", AskRequest{}, Answer{},
		"Diagnose missing mail or failed logins from a domain, an email address, " +
			"a login name or a bounce message.",
	},
	{"GET /v1/lookup", "address", nil, Lookup{}, "Query the DNSBLs and reverse DNS for an IP address."},
	{
		"GET /v1/writers", "prefix as", nil, KnownSenders{},
		"List the clients in a network or AS whose mail was accepted in the last four weeks.",
	},
	{"GET /v1/summary", "", nil, Summary{}, "Get the counts of the last seven days."},
	{
		"GET /v1/top", "limit newest", nil, Top{},
		"List the clients with the most dropped packets. " +
			"`newest` adds a status summary with that many recent blocks.",
	},
	{"GET /v1/history", "", nil, History{}, "Get drop and block counts for the last day and month."},
	{
		"GET /v1/watch", "after wait program", nil, WatchResponse{},
		"Wait up to `wait` seconds (at most 50) for blocklist changes after a cursor. " +
			"`program` names the caller in the status.",
	},
	{"POST /v1/watch/failure", "", WatchFailure{}, Done{}, "Report a failed watch hook, which raises a warning."},
	{"POST /v1/block", "", BlockRequest{}, Done{}, "Block an IP address or network."},
	{"POST /v1/unblock", "", UnblockRequest{}, Done{}, "Unblock clients by IP address, cause or start time."},
	{
		"POST /v1/allow", "", BlockRequest{}, Done{},
		"Add an allowlist entry. `prefix` may also be `spf:NAME`, `domain:NAME` or `host:NAME`.",
	},
	{"POST /v1/disallow", "", BlockRequest{}, Done{}, "Remove an allowlist entry."},
	{
		"POST /v1/orders", "", Order{}, OrderSummary{},
		"Apply changes in bulk. The body is a sequence of objects, not an array.",
	},
	{"POST /v1/as", "", ASRequest{}, ASDone{}, "Block all networks of an AS, as a feed."},
	{"POST /v1/off", "", OffRequest{}, Done{}, "Switch filtering off on this node."},
	{"POST /v1/on", "", "`{}`", Done{}, "Switch filtering back on."},
	{"GET /v1/feeds", "", nil, []Feed{}, "List the feeds."},
	{
		"PUT /v1/feeds/{name}", "for reason dry_run", "one IP address or CIDR range per line", FeedDone{},
		"Create or replace a feed.",
	},
	{"DELETE /v1/feeds/{name}", "", nil, Done{}, "Remove a feed."},
	{"POST /v1/feeds/{name}/accept", "", nil, Done{}, "Accept a feed download that was held back."},
	{"GET /v1/peers", "", nil, Peers{}, "List the nodes of the cluster."},
	{"POST /v1/origin", "", OriginRequest{}, Done{}, "Suspend or resume a peer, or clear its entries."},
	{"GET /v1/cluster/keys", "", nil, Keys{}, "List the IDs of the cluster keys."},
	{
		"POST /v1/cluster/key", "", KeyRequest{}, Done{},
		"Add, use or remove a cluster key. Only root and the agent's user may call this.",
	},
	{"POST /v1/notify/test", "", nil, NotifyTest{}, "Send a test notification on each channel."},
	{"GET /v1/accounts", "login", nil, Accounts{}, "List account incidents, or show one account."},
	{"POST /v1/accounts/clear", "", ClearRequest{}, Done{}, "Close the open incidents of an account."},
	{"POST /v1/accounts/forget", "", AccountRequest{}, Done{}, "Delete all data about an account."},
	{
		"POST /v1/complain", "address reporter not_spam later", "an email, unless `address` is set", ComplaintResult{},
		"Submit a spam complaint, or withdraw it with `not_spam`. With `later`, " +
			"the agent responds before it searches the logs.",
	},
	{"GET /v1/report", "address to", nil, AbuseReport{}, "Draft an abuse report about an IP address."},
	{"POST /v1/report/spam", "to", "an email", AbuseReport{}, "Draft an abuse report about a spam message."},
	{"POST /v1/report", "", SendRequest{}, AbuseReport{}, "Send a drafted abuse report."},
	{
		"GET /v1/reputation", "address limit", nil, Reputation{},
		"Get the DNSBL status and listing history of your own IP addresses.",
	},
	{"GET /v1/policy", "", nil, Policy{}, "Get the blocking policy that the self-service page shows."},
	{"POST /v1/policy/message", "", Message{}, MessageAnswer{}, "Analyze a bounce that a visitor pasted."},
	{"POST /v1/policy/visitor", "", Visitor{}, VisitorAnswer{}, "Check whether a visitor's IP address is blocked."},
	{"POST /v1/own-block", "", TokenRequest{}, OwnBlock{}, "Get the block that a self-service link refers to."},
	{
		"POST /v1/own-block/check", "", CheckRequest{}, SenderCheck{},
		"Check the DNSBL listings, reverse DNS and SPF of the blocked server.",
	},
	{"POST /v1/own-block/end", "", TokenRequest{}, OwnBlock{}, "Lift the block, if the sender is eligible."},
}

var socketDocs = []struct {
	Socket
	purpose string
}{
	{
		ControlSocket(DefaultSocket),
		"Everything, except that only root and the agent's user may change the cluster keys.",
	},
	{
		HelpdeskSocket(DefaultSocket),
		"Queries, and unblocking one client at a time with a ticket number. " +
			"The client may be allowlisted for up to 30 days.",
	},
	{WatchSocket(DefaultSocket), "Following the blocklist. The authors and reasons of manual entries are hidden."},
	{ComplainSocket(DefaultSocket), "Submitting spam complaints."},
	{
		SenderSocket(DefaultSocket),
		"Requests of the self-service page. The socket exists only if `blocked_page` is set.",
	},
}

func TestReferenceSockets(t *testing.T) {
	var rows [][]string
	for _, s := range socketDocs {
		rows = append(rows, []string{codeSpans(filepath.Base(s.Path)), codeSpans(s.Group), s.purpose})
	}
	reference.Check(t, "api", "sockets", reference.Table([]string{"Socket", "Group", "Permits"}, rows))
}

// TestReferenceRoutes also checks that routeDocs has every route, and every query parameter that a handler reads.
func TestReferenceRoutes(t *testing.T) {
	roles := map[string]role{}
	for _, route := range routes {
		roles[route.pattern] = route.roles
	}

	types := newTypeIndex(t)
	var rows [][]string
	var patterns []string
	params := map[string]bool{}
	for _, doc := range routeDocs {
		patterns = append(patterns, doc.pattern)
		for param := range strings.FieldsSeq(doc.params) {
			params[param] = true
		}
		rows = append(rows, []string{
			codeSpans(doc.pattern),
			socketNames(roles[doc.pattern]),
			codeSpans(strings.Fields(doc.params)...),
			types.describeBody(doc.request),
			types.describeBody(doc.response),
			doc.purpose,
		})
	}

	slices.Sort(patterns)
	if diff := gocmp.Diff(slices.Sorted(maps.Keys(roles)), patterns); diff != "" {
		t.Errorf("routeDocs is out of date (-routes +documented):\n%s", diff)
	}
	if diff := gocmp.Diff(findParams(t), params); diff != "" {
		t.Errorf("the parameters in routeDocs are out of date (-read +documented):\n%s", diff)
	}

	header := []string{"Route", "Other sockets", "Parameters", "Request", "Response", "Purpose"}
	reference.Check(t, "api", "routes", reference.Table(header, rows))
}

// socketNames lists the sockets whose clients have one of the given roles.
func socketNames(roles role) string {
	var names []string
	for _, socket := range socketDocs {
		if socket.Rights.has(roles) {
			names = append(names, strings.TrimSuffix(filepath.Base(socket.Path), ".sock"))
		}
	}
	return strings.Join(names, ", ")
}

func TestReferenceTypes(t *testing.T) {
	types := newTypeIndex(t)

	// Describing a body adds its type, and the types of its fields, to the index.
	types.describeBody(Error{})
	for _, r := range routeDocs {
		types.describeBody(r.request)
		types.describeBody(r.response)
	}

	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(types.tables)) {
		table := reference.Table([]string{"Field", "Type", "Meaning"}, types.tables[name])
		b.WriteString("### " + name + "\n\n" + table + "\n")
	}
	reference.Check(t, "api", "types", b.String())
}

// codeSpans formats words as a list of Markdown code spans: `a`, `b`.
func codeSpans(words ...string) string {
	if len(words) == 0 {
		return ""
	}
	return "`" + strings.Join(words, "`, `") + "`"
}

// inspectSource calls visit for each syntax node of the package in dir, excluding its tests.
func inspectSource(t *testing.T, dir string, visit func(ast.Node)) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}

		f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(f) {
			visit(n)
		}
	}
}

// stringLiteral returns the value of n if it is a string literal, and otherwise "".
func stringLiteral(n ast.Node) string {
	lit, ok := n.(*ast.BasicLit)
	if !ok || lit.Kind != token.STRING {
		return ""
	}
	s, _ := strconv.Unquote(lit.Value)
	return s
}

// findParams returns the query parameters that the handlers read, which are the literal arguments of Get and Has.
func findParams(t *testing.T) map[string]bool {
	params := map[string]bool{}
	inspectSource(t, ".", func(n ast.Node) {
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) != 1 {
			return
		}
		method, ok := call.Fun.(*ast.SelectorExpr)
		if !ok {
			return
		}

		readsParam := method.Sel.Name == "Get" || method.Sel.Name == "Has"
		if name := stringLiteral(call.Args[0]); readsParam && name != "" {
			params[name] = true
		}
	})
	return params
}

// typeIndex collects a table of fields for each struct type that it is asked to describe.
type typeIndex struct {
	t         *testing.T
	comments  map[string]string // by "package.Type.Field"
	aliases   map[string]string // current names of the types that are defined under a deprecated name
	constants map[string]string // values of string constants
	seen      map[string]reflect.Type
	tables    map[string][][]string
}

func newTypeIndex(t *testing.T) *typeIndex {
	index := &typeIndex{
		t:         t,
		comments:  map[string]string{},
		aliases:   map[string]string{},
		constants: map[string]string{},
		seen:      map[string]reflect.Type{},
		tables:    map[string][][]string{},
	}

	for _, pkg := range []string{"control", "block"} {
		inspectSource(t, filepath.Join("..", pkg), func(n ast.Node) {
			if v, ok := n.(*ast.ValueSpec); ok && len(v.Values) == 1 && stringLiteral(v.Values[0]) != "" {
				index.constants[v.Names[0].Name] = stringLiteral(v.Values[0])
			}
			if decl, ok := n.(*ast.GenDecl); ok && decl.Tok == token.TYPE {
				index.addTypes(pkg, decl)
			}
		})
	}
	return index
}

// addTypes records the aliases and the field comments in a type declaration of package pkg.
func (x *typeIndex) addTypes(pkg string, decl *ast.GenDecl) {
	for _, s := range decl.Specs {
		spec := s.(*ast.TypeSpec)
		switch def := spec.Type.(type) {
		case *ast.Ident:
			deprecated := strings.Contains(decl.Doc.Text()+spec.Doc.Text(), "Deprecated:")
			if spec.Assign.IsValid() && !deprecated {
				x.aliases[pkg+"."+def.Name] = spec.Name.Name
			}
		case *ast.StructType:
			for _, field := range def.Fields.List {
				for _, name := range field.Names {
					x.comments[pkg+"."+spec.Name.Name+"."+name.Name] = cmp.Or(field.Comment.Text(), field.Doc.Text())
				}
			}
		}
	}
}

// describeBody returns the table cell for the request or response of a routeDoc.
func (x *typeIndex) describeBody(body any) string {
	switch body := body.(type) {
	case nil:
		return ""
	case string:
		return body
	}
	return codeSpans(x.typeName(reflect.TypeOf(body)))
}

func qualifiedName(t reflect.Type) string { return path.Base(t.PkgPath()) + "." + t.Name() }

// typeName returns the name of t in the manual, and adds the tables of the struct types that t refers to.
func (x *typeIndex) typeName(t reflect.Type) string {
	switch k := t.Kind(); {
	case k == reflect.Pointer:
		return x.typeName(t.Elem())
	case t == reflect.TypeFor[time.Time]():
		return "time"
	case t == reflect.TypeFor[netip.Addr]():
		return "IP"
	case t == reflect.TypeFor[netip.Prefix]():
		return "CIDR"
	case k == reflect.String, t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		return "string"
	case k == reflect.Bool:
		return "boolean"
	case k >= reflect.Int && k <= reflect.Uint64:
		return "integer"
	case k == reflect.Float32, k == reflect.Float64:
		return "number"
	case k == reflect.Slice && t.Elem() == reflect.TypeFor[byte]():
		return "base64"
	case k == reflect.Slice, k == reflect.Array:
		return "[]" + x.typeName(t.Elem())
	case k == reflect.Map:
		return "map[" + x.typeName(t.Elem()) + "]"
	case k != reflect.Struct || t.Name() == "":
		x.t.Fatalf("cannot describe the type %v", t)
	}

	name := cmp.Or(x.aliases[qualifiedName(t)], t.Name())
	if other, ok := x.seen[name]; !ok {
		x.seen[name] = t
		x.tables[name] = x.fieldRows(t)
	} else if other != t {
		x.t.Errorf("%v and %v have the same name in the manual", t, other)
	}
	return name
}

// fieldRows returns a row for each JSON field of the struct type t.
func (x *typeIndex) fieldRows(t reflect.Type) (rows [][]string) {
	for i := range t.NumField() {
		f := t.Field(i)
		name, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		switch {
		case f.Anonymous && f.Name == t.Name(): // a type of package block that package control extends
			rows = append(rows, x.fieldRows(f.Type)...)
		case f.Anonymous && name == "":
			rows = append(rows, []string{"...", codeSpans(x.typeName(f.Type)), "all fields of that type"})
		case f.IsExported() && name != "-":
			cell := codeSpans(cmp.Or(name, f.Name))
			if strings.Contains(options, "omit") {
				cell += "?"
			}
			rows = append(rows, []string{cell, codeSpans(x.typeName(f.Type)), x.fieldMeaning(t, f.Name)})
		}
	}
	return rows
}

var (
	capitalizedWord = regexp.MustCompile(`\b[A-Z]\w*( field)?`)
	acronym         = regexp.MustCompile(`[A-Z]{2}`) // as in SPF or IPv4, which are also field names
	goReference     = regexp.MustCompile(`; see [\w.]*\w`)
	leadingVerb     = regexp.MustCompile(`^(is|lists|holds|reports) `)

	goOnlyWords = strings.NewReplacer(
		"; nil ", "; omitted ",
		" is nil ", " is omitted ",
		"OriginClear", "`origin_clear`",
		"Order.SkipKnown", "`skip_known`",
		"AbuseReport.Draft", "a drafted `AbuseReport`",
	)
)

// fieldMeaning turns the comment on a field of t into a description that uses the JSON names. The test fails if there
// is no comment.
func (x *typeIndex) fieldMeaning(t reflect.Type, field string) string {
	comment := x.comments[qualifiedName(t)+"."+field]
	text := strings.Join(strings.Fields(comment), " ")
	text = goReference.ReplaceAllString(text, "")
	text = goOnlyWords.Replace(strings.TrimSuffix(text, "."))
	if text == "" {
		x.t.Errorf("%s.%s has no comment, so the manual does not describe it", qualifiedName(t), field)
	}

	// Remove the beginning of a doc comment, such as "Total is".
	if rest, ok := strings.CutPrefix(text, field+" "); ok {
		if verb, _, _ := strings.Cut(rest, " "); strings.HasSuffix(verb, "s") {
			text = leadingVerb.ReplaceAllString(rest, "")
		}
	}

	// Replace the names of constants and fields by what appears in the JSON.
	return capitalizedWord.ReplaceAllStringFunc(text, func(word string) string {
		name := strings.TrimSuffix(word, " field")
		suffix := word[len(name):]

		// A single word such as "Block" may begin a sentence, so only names like VerdictLink count as constants.
		isCamelCase := name[1:] != strings.ToLower(name[1:])
		if value, ok := x.constants[name]; ok && isCamelCase {
			return codeSpans(value) + suffix
		}

		f, ok := t.FieldByName(name)
		if !ok || acronym.MatchString(name) {
			return word
		}
		jsonName, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		return codeSpans(jsonName) + suffix
	})
}
