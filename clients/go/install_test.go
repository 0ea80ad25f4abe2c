package kvstore_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Runs the README's first example in an empty project that installs the module in each way that the README describes.
// The archive and the git URL contain only committed files.
func TestTheFirstExampleRunsInAnEmptyProject(t *testing.T) {
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile("(?s)```go\n(package main\n.*?)```").FindSubmatch(readme)
	if example == nil {
		t.Fatal("the README has no example")
	}
	endpoint := sharedServer(t).Endpoint
	program := strings.Replace(string(example[1]), "http://127.0.0.1:9090", endpoint, 1)
	module, err := filepath.Abs(".")
	if err != nil {
		t.Fatal(err)
	}
	proxy := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, request *http.Request) {
		t.Errorf("the proxy was asked for %s", request.Host)
	}))
	defer proxy.Close()
	const path = "github.com/kvstore/kvstore/clients/go"
	unpacked, revision := exportModule(t)
	for name, install := range map[string][][]string{
		"replace":   {{"mod", "edit", "-replace", path + "=" + module}, {"mod", "tidy"}},
		"archive":   {{"mod", "edit", "-replace", path + "=" + unpacked}, {"mod", "tidy"}},
		"git":       {{"mod", "edit", "-replace", path + "=" + revision}, {"mod", "tidy"}},
		"workspace": {{"work", "init", ".", module}},
	} {
		t.Run(name, func(t *testing.T) {
			project := t.TempDir()
			run := func(name string, arguments ...string) string {
				command := exec.Command(name, arguments...)
				command.Dir = project
				// Proxy variables must not apply to loopback. The go command needs them unchanged.
				if name != "go" {
					url := proxy.URL
					command.Env = append(os.Environ(), "http_proxy="+url, "HTTP_PROXY="+url, "https_proxy="+url, "HTTPS_PROXY="+url)
				}
				output, err := command.CombinedOutput()
				if err != nil {
					t.Fatalf("%s %q: %v\n%s", name, arguments, err, output)
				}
				return string(output)
			}
			if err := os.WriteFile(filepath.Join(project, "main.go"), []byte(program), 0o600); err != nil {
				t.Fatal(err)
			}
			run("go", "mod", "init", "example")
			for _, arguments := range install {
				run("go", arguments...)
			}
			run("go", "build", "-o", "first", ".")
			if printed := run(filepath.Join(project, "first")); !regexp.MustCompile(`^\d+ \{"name":"Ada"\}\nuser/`).MatchString(printed) {
				t.Errorf("printed:\n%s", printed)
			}
		})
	}
}

// exportModule returns the directory of an unpacked archive of the module, and a module path with a revision that
// git resolves to a local repository.
func exportModule(t *testing.T) (unpacked, revision string) {
	repository := t.TempDir()
	// A new repository, because the checkout may be shallow, or have a detached HEAD that is on no branch.
	script := exec.Command("sh", "-ec", `
		git -C ../.. archive --output "$1/kvstore-go.tar.gz" HEAD clients/go
		cd "$1"
		tar -xzf kvstore-go.tar.gz
		git init --quiet --initial-branch main
		git add clients
		# Fixed dates, so that repeated runs add only one version to the module cache.
		export GIT_AUTHOR_DATE=2025-01-01T00:00:00Z GIT_COMMITTER_DATE=2025-01-01T00:00:00Z
		git -c user.name=test -c user.email=test@kvstore.invalid -c commit.gpgSign=false commit --quiet --message Export`, "sh", repository)
	if output, err := script.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	t.Setenv("GOPRIVATE", "kvstore.invalid")
	t.Setenv("GIT_ALLOW_PROTOCOL", "https:file")
	t.Setenv("GIT_CONFIG_COUNT", "1")
	t.Setenv("GIT_CONFIG_KEY_0", "url.file://"+repository+".insteadOf")
	t.Setenv("GIT_CONFIG_VALUE_0", "https://kvstore.invalid/kvstore")
	return filepath.Join(repository, "clients/go"), "kvstore.invalid/kvstore.git/clients/go@main"
}

func TestTheModuleHasTheLicenceOfTheProject(t *testing.T) {
	texts := make([]string, 2)
	for i, path := range []string{"LICENSE", "../../LICENSE"} {
		text, err := os.ReadFile(path)
		if os.IsNotExist(err) && i == 1 {
			t.Skip("needs the whole checkout")
		}
		if err != nil {
			t.Fatal(err)
		}
		texts[i] = string(text)
	}
	if texts[0] != texts[1] {
		t.Error("LICENSE differs from that of the project")
	}
}
