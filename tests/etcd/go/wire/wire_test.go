// Package wire compares the definitions in proto/etcd with the descriptors in etcd's Go modules.
package wire

import (
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/bufbuild/protocompile"
	_ "go.etcd.io/etcd/api/v3/etcdserverpb"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	_ "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

const protoRoot = "../../../../proto"

// These services must have all of etcd's methods. The others may omit the methods that kvstore rejects.
var completeServices = []protoreflect.FullName{
	"etcdserverpb.KV", "etcdserverpb.Watch", "etcdserverpb.Lease", "v3lockpb.Lock", "v3electionpb.Election",
}

func TestDefinitionsMatchEtcd(t *testing.T) {
	ours := compile(t)
	for _, service := range completeServices {
		if ours[service] == nil {
			t.Errorf("%s is missing", service)
		}
	}

	for name, definition := range ours {
		theirs, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
		if err != nil {
			t.Errorf("etcd has no %s", name)
			continue
		}

		got := members(definition)
		want := members(theirs)
		for _, member := range got {
			if !slices.Contains(want, member) {
				t.Errorf("%s: etcd has no %q", name, member)
			}
		}

		if _, isService := definition.(protoreflect.ServiceDescriptor); isService && !slices.Contains(completeServices, name) {
			continue
		}
		for _, member := range want {
			if !slices.Contains(got, member) {
				t.Errorf("%s: kvstore has no %q", name, member)
			}
		}
	}
	t.Logf("compared %d messages, enums and services", len(ours))
}

type definitions map[protoreflect.FullName]protoreflect.Descriptor

func compile(t *testing.T) definitions {
	var paths []string
	err := fs.WalkDir(os.DirFS(protoRoot), "etcd", func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".proto") {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	compiler := protocompile.Compiler{
		Resolver: protocompile.WithStandardImports(&protocompile.SourceResolver{ImportPaths: []string{protoRoot}}),
	}
	files, err := compiler.Compile(t.Context(), paths...)
	if err != nil {
		t.Fatal(err)
	}

	all := definitions{}
	for _, file := range files {
		all.addTypes(file.Messages(), file.Enums())
		for _, service := range elements(file.Services()) {
			all[service.FullName()] = service
		}
	}
	return all
}

func (all definitions) addTypes(messages protoreflect.MessageDescriptors, enums protoreflect.EnumDescriptors) {
	for _, enum := range elements(enums) {
		all[enum.FullName()] = enum
	}
	for _, message := range elements(messages) {
		all[message.FullName()] = message
		all.addTypes(message.Messages(), message.Enums())
	}
}

// members describes each field, value or method by everything that affects its binary or JSON encoding.
func members(definition protoreflect.Descriptor) (lines []string) {
	switch definition := definition.(type) {
	case protoreflect.MessageDescriptor:
		for _, field := range elements(definition.Fields()) {
			lines = append(lines, describeField(field))
		}
	case protoreflect.EnumDescriptor:
		for _, value := range elements(definition.Values()) {
			lines = append(lines, fmt.Sprintf("%s = %d", value.Name(), value.Number()))
		}
	case protoreflect.ServiceDescriptor:
		for _, method := range elements(definition.Methods()) {
			lines = append(lines, fmt.Sprintf("%s(%s, stream=%t) returns (%s, stream=%t)", method.Name(),
				method.Input().FullName(), method.IsStreamingClient(), method.Output().FullName(), method.IsStreamingServer()))
		}
	}
	return lines
}

func describeField(field protoreflect.FieldDescriptor) string {
	kind := field.Kind().String()
	if message := field.Message(); message != nil {
		kind = string(message.FullName())
	}
	if enum := field.Enum(); enum != nil {
		kind = string(enum.FullName())
	}

	line := fmt.Sprintf("%s %s %s = %d, json=%s", field.Cardinality(), kind, field.Name(), field.Number(), field.JSONName())
	if oneof := field.ContainingOneof(); oneof != nil {
		line += fmt.Sprint(", oneof=", oneof.Name())
	}
	return line
}

type list[T any] interface {
	Len() int
	Get(int) T
}

func elements[T any](list list[T]) []T {
	all := make([]T, list.Len())
	for i := range all {
		all[i] = list.Get(i)
	}
	return all
}
