package bounded

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
)

func TestReaderFailsOnlyBeyondTheLimit(t *testing.T) {
	const text = "0123456789"
	for limit, want := range map[int64]error{9: ErrTooLarge, 10: nil, 11: nil} {
		got, err := io.ReadAll(NewReader(iotest.DataErrReader(strings.NewReader(text)), limit))
		if wantText := text[:min(limit, 10)]; string(got) != wantText || !errors.Is(err, want) {
			t.Errorf("reading with a limit of %d returned %q, %v; want %q, %v", limit, got, err, wantText, want)
		}
	}
}

func TestReadFile(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(
		os.WriteFile("full", []byte("1234"), 0o600),
		os.WriteFile("over", []byte("12345"), 0o600),
		os.Symlink(os.DevNull, "masked"),
		syscall.Mkfifo("fifo", 0o600),
	)
	if err != nil {
		t.Fatal(err)
	}

	for _, tt := range []struct {
		path, text string
		err        error
	}{
		{"full", "1234", nil},
		{"masked", "", nil},
		{"over", "", ErrTooLarge},
		{"/proc/self/status", "", ErrTooLarge}, // its size appears to be 0
		{"fifo", "", ErrNotRegular},
		{"/dev/zero", "", ErrNotRegular},
		{".", "", ErrNotRegular},
		{"missing", "", fs.ErrNotExist},
	} {
		got, err := ReadFile(tt.path, 4)
		if string(got) != tt.text || !errors.Is(err, tt.err) {
			t.Errorf("ReadFile(%q) = %q, %v; want %q, %v", tt.path, got, err, tt.text, tt.err)
		}
	}
}

func TestJSONDecoderLimitsEachValue(t *testing.T) {
	const limit = 4 << 10
	longest := `"` + strings.Repeat("x", limit-10) + `"`
	for _, tt := range []struct {
		name, text string
		want       error
	}{
		{"several long strings", longest + "\n" + longest + "\n", io.EOF},
		{"a longer string", `"` + strings.Repeat("x", limit) + `"`, ErrTooLarge},
		{"a number", strings.Repeat("1", 2*limit), ErrTooLarge},
		{"whitespace", strings.Repeat(" ", 2*limit), ErrTooLarge},
	} {
		values := newJSONDecoder(strings.NewReader(tt.text), limit)
		var valueErr error
		for valueErr == nil {
			valueErr = values.Decode(new(any))
		}
		if !errors.Is(valueErr, tt.want) {
			t.Errorf("%s: Decode returned %v, want %v", tt.name, valueErr, tt.want)
		}

		tokens := newJSONDecoder(strings.NewReader(tt.text), limit)
		var tokenErr error
		for tokenErr == nil {
			_, tokenErr = tokens.Token()
		}

		if !errors.Is(tokenErr, tt.want) {
			t.Errorf("%s: Token returned %v, want %v", tt.name, tokenErr, tt.want)
		}
	}
}
