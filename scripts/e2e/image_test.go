//go:build linux

package e2e

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// buildImage returns the image of a root with one program, whose file and directory have the given mode.
func buildImage(t *testing.T, mode os.FileMode) []byte {
	t.Helper()
	requirePackaging(t)
	root := t.TempDir()
	archive := filepath.Join(t.TempDir(), "image.tar")
	mustSucceed(t, os.Mkdir(root+"/bin", mode))
	mustSucceed(t, os.WriteFile(root+"/bin/program", []byte("code"), mode))

	cmd := exec.Command("go", "-C", "../tools", "run", "./image", "1.2.3", "arm64", root, archive)
	cmd.Env = append(os.Environ(), "SOURCE_DATE_EPOCH=1000") // the modification time of all files
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build the image: %v\n%s", err, out)
	}
	return []byte(readFile(t, archive))
}

// unpackTar returns the contents of an archive by name, and the name, mode, owner and modification time of each member.
func unpackTar(t *testing.T, archive []byte) (contents imageFiles, members []string) {
	t.Helper()
	contents = imageFiles{}
	for r := tar.NewReader(bytes.NewReader(archive)); ; {
		header, err := r.Next()
		if err == io.EOF {
			return contents, members
		}
		mustSucceed(t, err)
		contents[header.Name], err = io.ReadAll(r)
		mustSucceed(t, err)

		member := fmt.Sprintf("%s %s %d:%d %d",
			header.Name, header.FileInfo().Mode(), header.Uid, header.Gid, header.ModTime.Unix())
		members = append(members, member)
	}
}

// An ociDescriptor refers to a blob of an image.
type ociDescriptor struct {
	MediaType, Digest string
	Size              int
}

// imageFiles has the contents of the files in an image archive, by name.
type imageFiles map[string][]byte

// decode decodes the named JSON file into v.
func (files imageFiles) decode(t *testing.T, name string, v any) {
	t.Helper()
	if err := json.Unmarshal(files[name], v); err != nil {
		t.Fatalf("decode %s: %v", name, err)
	}
}

// resolve checks that list has one descriptor and that it matches its blob. It returns the blob's name.
func (files imageFiles) resolve(t *testing.T, mediaType string, list ...ociDescriptor) string {
	t.Helper()
	if len(list) != 1 {
		t.Fatalf("the descriptors of type %s are %+v, want one", mediaType, list)
	}

	name := "blobs/" + strings.Replace(list[0].Digest, ":", "/", 1)
	want := ociDescriptor{
		MediaType: "application/vnd.oci.image." + mediaType,
		Digest:    fmt.Sprintf("sha256:%x", sha256.Sum256(files[name])),
		Size:      len(files[name]),
	}
	if diff := cmp.Diff(want, list[0]); diff != "" {
		t.Fatalf("descriptor of %s mismatch (-want +got):\n%s", name, diff)
	}
	return name
}

// TestImageIsReproducibleOCILayout builds an image twice from files that differ only in their modes. Both archives must
// be identical, and valid both as an OCI layout and for Docker.
func TestImageIsReproducibleOCILayout(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()

	archive := buildImage(t, 0o755)
	other := buildImage(t, 0o700)
	if !bytes.Equal(archive, other) {
		t.Error("building from files with other modes gave a different image, want the same one")
	}

	// The index leads to one manifest, with a config and one layer.
	files, _ := unpackTar(t, archive)
	var layout struct{ ImageLayoutVersion string }
	files.decode(t, "oci-layout", &layout)
	if layout.ImageLayoutVersion != "1.0.0" {
		t.Errorf("the layout has the version %q, want 1.0.0", layout.ImageLayoutVersion)
	}

	var index struct{ Manifests []ociDescriptor }
	files.decode(t, "index.json", &index)
	manifestName := files.resolve(t, "manifest.v1+json", index.Manifests...)

	var manifest struct {
		Config ociDescriptor
		Layers []ociDescriptor
	}
	files.decode(t, manifestName, &manifest)
	configName := files.resolve(t, "config.v1+json", manifest.Config)
	layerName := files.resolve(t, "layer.v1.tar", manifest.Layers...)

	// The config names the platform and the layer.
	var config struct {
		OS, Architecture string
		RootFS           struct {
			DiffIDs []string `json:"diff_ids"`
		}
	}
	files.decode(t, configName, &config)
	if config.OS != "linux" || config.Architecture != "arm64" {
		t.Errorf("the platform is %s/%s, want linux/arm64", config.OS, config.Architecture)
	}
	if want := []string{manifest.Layers[0].Digest}; !slices.Equal(config.RootFS.DiffIDs, want) {
		t.Errorf("diff_ids = %q, want %q", config.RootFS.DiffIDs, want)
	}

	// Docker's own manifest names the same blobs.
	var docker []struct {
		Config           string
		Layers, RepoTags []string
	}
	files.decode(t, "manifest.json", &docker)
	wantDocker := fmt.Sprintf("[{%s [%s] [localhost/mxshield:latest]}]", configName, layerName)
	if got := fmt.Sprint(docker); got != wantDocker {
		t.Errorf("manifest.json = %s, want %s", got, wantDocker)
	}

	// The layer has fixed modes, owners and times.
	contents, members := unpackTar(t, files[layerName])
	want := []string{"bin/ drwxr-xr-x 0:0 1000", "bin/program -rwxr-xr-x 0:0 1000"}
	if diff := cmp.Diff(want, members); diff != "" {
		t.Errorf("members of the layer mismatch (-want +got):\n%s", diff)
	}
	if got := string(contents["bin/program"]); got != "code" {
		t.Errorf("bin/program = %q, want %q", got, "code")
	}
}

// TestManualShowsComposeExample checks that the manual quotes compose.yaml exactly, apart from its comments.
func TestManualShowsComposeExample(t *testing.T) {
	var example strings.Builder
	for line := range strings.Lines(readFile(t, "../package/compose.yaml")) {
		if !strings.HasPrefix(line, "#") {
			example.WriteString("    " + line)
		}
	}
	if !strings.Contains(readFile(t, "../../ctl/manual/containers.md"), example.String()) {
		t.Errorf("containers.md does not contain compose.yaml:\n%s", &example)
	}
}
