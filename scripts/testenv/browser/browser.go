// Package browser lets a test use web pages in a real browser.
package browser

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// Browser drives a headless Chromium with the DevTools protocol, as NUL-terminated JSON messages over two pipes
// (--remote-debugging-pipe, content/browser/devtools/devtools_pipe_handler.cc).
type Browser struct {
	t        *testing.T
	in       *os.File
	out      *bufio.Reader
	lastID   int
	session  string
	loaderID string // DevTools loader ID of the current page; it changes with each navigation
}

// findChromium returns the path of a Chromium browser, or skips the test if none is installed.
func findChromium(t *testing.T) string {
	t.Helper()
	// Chrome comes first. On Ubuntu, the other two are a snap or a script that only asks to install it.
	for _, name := range []string{"google-chrome", "chromium", "chromium-browser"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	testenv.Require(t, testenv.Program("chromium"))
	return ""
}

// startChromium runs Chromium until the test ends, and returns the pipes to and from it. The browser can reach only
// loopback.
func startChromium(t *testing.T, command Command) (in, out *os.File) {
	t.Helper()
	args := []string{
		"--headless", "--disable-gpu", "--no-first-run",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--disable-quic",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1",
		"--remote-debugging-pipe", "--user-data-dir=" + t.TempDir(),
	}
	if os.Getuid() == 0 {
		args = append(args, "--no-sandbox") // Chromium does not start as root with its sandbox
	}
	cmd := command(findChromium(t), append(args, "about:blank")...)

	theirIn, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer theirIn.Close()
	out, theirOut, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer theirOut.Close()
	cmd.ExtraFiles = []*os.File{theirIn, theirOut} // file descriptors 3 and 4

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close() // Chromium exits when its pipe is closed
		out.Close()
		kill := time.AfterFunc(10*time.Second, func() { _ = cmd.Process.Kill() })
		defer kill.Stop()
		_ = cmd.Wait()
	})
	return in, out
}

// A Command is like [exec.Command], but may run the program elsewhere, such as in a network namespace.
type Command func(name string, args ...string) *exec.Cmd

// Start starts Chromium with one empty tab, or skips the test if it is not installed.
func Start(t *testing.T) *Browser {
	t.Helper()
	return StartWith(t, exec.Command)
}

// StartWith is like Start, but runs Chromium with the given function.
func StartWith(t *testing.T, command Command) *Browser {
	t.Helper()
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}

	in, out := startChromium(t, command)
	if err := out.SetReadDeadline(time.Now().Add(3 * time.Minute)); err != nil {
		t.Fatal(err)
	}
	b := &Browser{t: t, in: in, out: bufio.NewReaderSize(out, 1<<20)}

	// Check that the browser responds at all.
	_, _ = in.WriteString(`{"id":0,"method":"Browser.getVersion"}` + "\x00")
	_, err := b.out.Peek(1)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("the browser runs but does not respond: %v", err)
	}
	testenv.Require(t, testenv.Feature("a browser that starts, unlike a snap", err))

	// Open a tab and attach to it.
	var target struct{ TargetID string }
	b.call("Target.createTarget", map[string]any{"url": "about:blank"}, &target)
	var session struct{ SessionID string }
	b.call("Target.attachToTarget", map[string]any{"targetId": target.TargetID, "flatten": true}, &session)
	b.session = session.SessionID

	// Subscribe to page loads, and note the current page in order to recognize the next one.
	b.call("Page.enable", nil, nil)
	b.call("Page.setLifecycleEventsEnabled", map[string]any{"enabled": true}, nil)
	var tree struct {
		FrameTree struct{ Frame struct{ LoaderID string } }
	}
	b.call("Page.getFrameTree", nil, &tree)
	b.loaderID = tree.FrameTree.Frame.LoaderID
	return b
}

type devToolsMessage struct {
	ID     int    `json:"id"`
	Method string `json:"method"`
	Params struct {
		Name     string `json:"name"`
		LoaderID string `json:"loaderId"`
	} `json:"params"`
	Result json.RawMessage `json:"result"`
	Error  json.RawMessage `json:"error"`
}

// call sends a DevTools command and waits for its response. It fails the test on an error.
func (b *Browser) call(method string, params, result any) {
	b.t.Helper()
	if callErr := b.tryCall(method, params, result); callErr != nil {
		b.t.Fatalf("the browser rejected %s: %s", method, callErr)
	}
}

// tryCall is like call, but returns the browser's error instead of failing the test.
func (b *Browser) tryCall(method string, params, result any) (callErr json.RawMessage) {
	b.t.Helper()
	b.send(method, params)
	response := b.await(func(m *devToolsMessage) bool { return m.ID == b.lastID })

	if response.Error == nil && result != nil {
		if err := json.Unmarshal(response.Result, result); err != nil {
			b.t.Fatalf("decoding the result of %s: %v", method, err)
		}
	}
	return response.Error
}

func (b *Browser) send(method string, params any) {
	b.t.Helper()
	b.lastID++
	message := map[string]any{"id": b.lastID, "method": method}
	if params != nil {
		message["params"] = params
	}
	if b.session != "" {
		message["sessionId"] = b.session
	}

	text, err := json.Marshal(message)
	if err != nil {
		b.t.Fatalf("encoding %s: %v", method, err)
	}
	if _, err := b.in.Write(append(text, 0)); err != nil {
		b.t.Fatalf("sending %s: %v", method, err)
	}
}

// await returns the next message for which ok is true, and discards those before it.
func (b *Browser) await(ok func(*devToolsMessage) bool) *devToolsMessage {
	b.t.Helper()
	for {
		text, err := b.out.ReadBytes(0)
		if err != nil {
			b.t.Fatalf("reading from the browser: %v", err)
		}

		var m devToolsMessage
		if err := json.Unmarshal(text[:len(text)-1], &m); err != nil {
			b.t.Fatalf("decoding the message %q: %v", text, err)
		}
		if ok(&m) {
			return &m
		}
	}
}

// callAndWaitForLoad sends a command that causes a navigation, and waits for the new page to load.
func (b *Browser) callAndWaitForLoad(method string, params any) {
	b.t.Helper()
	b.send(method, params)
	loaded := b.await(func(m *devToolsMessage) bool {
		return m.Method == "Page.lifecycleEvent" && m.Params.Name == "load" && m.Params.LoaderID != b.loaderID
	})
	b.loaderID = loaded.Params.LoaderID
}

// Open loads a page.
func (b *Browser) Open(url string) {
	b.t.Helper()
	b.callAndWaitForLoad("Page.navigate", map[string]any{"url": url})
}

// Reload loads the current page again.
func (b *Browser) Reload() {
	b.t.Helper()
	b.callAndWaitForLoad("Page.reload", nil)
}

// DisableJavaScript keeps the following pages from running scripts.
func (b *Browser) DisableJavaScript() {
	b.t.Helper()
	b.call("Emulation.setScriptExecutionDisabled", map[string]any{"value": true}, nil)
}

// SetLanguage sets the Accept-Language header of the following requests.
func (b *Browser) SetLanguage(header string) {
	b.t.Helper()
	b.call("Network.enable", nil, nil)
	b.call("Network.setExtraHTTPHeaders", map[string]any{"headers": map[string]string{"Accept-Language": header}}, nil)
}

// SetWidth sets the width of the window in pixels. A narrow window behaves like that of a phone.
func (b *Browser) SetWidth(width int) {
	b.t.Helper()
	metrics := map[string]any{"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": width < 600}
	b.call("Emulation.setDeviceMetricsOverride", metrics, nil)
}

// Back navigates to the previous history entry.
func (b *Browser) Back() {
	b.t.Helper()
	var history struct {
		CurrentIndex int
		Entries      []struct{ ID int }
	}
	b.call("Page.getNavigationHistory", nil, &history)
	b.call("Page.navigateToHistoryEntry", map[string]any{"entryId": history.Entries[history.CurrentIndex-1].ID}, nil)
}

// Eval evaluates JavaScript, even if the page has scripts disabled, and returns its value.
func (b *Browser) Eval(format string, args ...any) any {
	b.t.Helper()
	var r struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	b.call("Runtime.evaluate", map[string]any{"expression": fmt.Sprintf(format, args...), "returnByValue": true}, &r)
	if r.ExceptionDetails != nil {
		b.t.Fatalf("evaluating %s: %s", format, r.ExceptionDetails)
	}
	return r.Result.Value
}

// WaitUntil polls until a JavaScript expression is true. It ignores the errors that occur during a navigation. The read
// deadline of the pipe limits the wait.
func (b *Browser) WaitUntil(expression string) {
	b.t.Helper()
	var r struct{ Result struct{ Value any } }
	for r.Result.Value != true {
		b.tryCall("Runtime.evaluate", map[string]any{"expression": expression, "returnByValue": true}, &r)
	}
}

// Text returns the visible text of the page.
func (b *Browser) Text() string {
	b.t.Helper()
	text, _ := b.Eval("document.body.innerText").(string)
	return text
}

// WantText fails the test unless the page contains all the given strings. It also fails if injected HTML has added an
// image, or has changed the title to "owned".
func (b *Browser) WantText(words ...string) {
	b.t.Helper()
	text := b.Text()
	for _, word := range words {
		if !strings.Contains(text, word) {
			b.t.Errorf("want %q in the page:\n%s", word, text)
		}
	}

	title := fmt.Sprint(b.Eval("document.title"))
	if strings.Contains(title, "owned") || b.Eval("document.querySelector('img')") != nil {
		b.t.Error("attacker input was interpreted as HTML")
	}
}

// Fill focuses a form field and replaces its text, as a user would.
func (b *Browser) Fill(field, text string) {
	b.t.Helper()
	b.Eval("document.querySelector(%q).focus(); document.querySelector(%[1]q).select?.()", field)
	b.TypeText(text)
}

// TypeText types into the focused field.
func (b *Browser) TypeText(text string) {
	b.t.Helper()
	b.call("Input.insertText", map[string]any{"text": text}, nil)
}

// WaitForFocus waits until an element has the focus, which a page may set after it has loaded.
func (b *Browser) WaitForFocus(selector string) {
	b.t.Helper()
	b.WaitUntil(fmt.Sprintf("document.activeElement.matches(%q)", selector))
}

// PressEnter presses Enter and waits for the next page to load.
func (b *Browser) PressEnter() {
	b.t.Helper()
	key := map[string]any{"type": "keyDown", "key": "Enter", "code": "Enter", "text": "\r", "windowsVirtualKeyCode": 13}
	b.callAndWaitForLoad("Input.dispatchKeyEvent", key)
}

// PressTab moves the focus to the next element.
func (b *Browser) PressTab() {
	b.t.Helper()
	key := map[string]any{"type": "keyDown", "key": "Tab", "code": "Tab", "windowsVirtualKeyCode": 9}
	b.call("Input.dispatchKeyEvent", key, nil)
}

// screenshotDir is the directory for screenshots. If it is empty, none are taken.
var screenshotDir = os.Getenv("MXSHIELD_SCREENSHOTS")

// Screenshot saves the page at desktop and phone widths, and in dark mode.
func (b *Browser) Screenshot(name string) {
	b.t.Helper()
	if screenshotDir == "" {
		return
	}

	for _, view := range []struct {
		name   string
		width  int
		scheme string
	}{
		{"desktop", 1200, "light"},
		{"phone", 390, "light"},
		{"dark", 1200, "dark"},
	} {
		b.SetWidth(view.width)
		scheme := map[string]any{"name": "prefers-color-scheme", "value": view.scheme}
		b.call("Emulation.setEmulatedMedia", map[string]any{"features": []any{scheme}}, nil)
		if b.Eval("document.documentElement.scrollWidth > document.documentElement.clientWidth") != false {
			b.t.Errorf("%s overflows horizontally in the %s view", name, view.name)
		}

		var png struct{ Data []byte } // encoding/json decodes the base64
		b.call("Page.captureScreenshot", map[string]any{"captureBeyondViewport": true}, &png)
		path := filepath.Join(screenshotDir, name+"-"+view.name+".png")
		if err := os.WriteFile(path, png.Data, 0o600); err != nil {
			b.t.Fatal(err)
		}
	}
	b.call("Emulation.clearDeviceMetricsOverride", nil, nil)
}
