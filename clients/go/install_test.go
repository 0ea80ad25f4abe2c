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

// Runs the README's first example in an empty project that imports the module from this directory, as the README
// describes.
func TestTheFirstExampleRunsInAnEmptyProject(t *testing.T) {
	serve(t)
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	example := regexp.MustCompile("(?s)```go\n(package main\n.*?)```").FindSubmatch(readme)
	if example == nil {
		t.Fatal("the README has no example")
	}
	endpoint, _, _ := strings.Cut(os.Getenv("KVSTORE_ENDPOINTS"), ",")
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
	for name, install := range map[string][][]string{
		"replace":   {{"mod", "edit", "-replace", path + "=" + module}, {"mod", "tidy"}},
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
