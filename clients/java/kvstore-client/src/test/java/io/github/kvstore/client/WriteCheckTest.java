package io.github.kvstore.client;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.fasterxml.jackson.annotation.JsonBackReference;
import com.fasterxml.jackson.annotation.JsonIgnore;
import com.fasterxml.jackson.annotation.JsonIgnoreProperties;
import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.annotation.JsonManagedReference;
import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.annotation.JsonSubTypes;
import com.fasterxml.jackson.annotation.JsonTypeInfo;
import java.time.ZonedDateTime;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.ReentrantLock;

class WriteCheckTest {
  static class Animal {
    public String name = "Rex";
  }

  static class Dog extends Animal {
    public int tricks = 3;
  }

  static class Stray extends Animal {}

  record Kennel(List<Animal> animals, Dog guard, Object visitor) {}

  @JsonTypeInfo(use = JsonTypeInfo.Id.NAME)
  @JsonSubTypes(@JsonSubTypes.Type(Car.class))
  static class Vehicle {}

  static class Car extends Vehicle {
    public int doors = 4;
  }

  record Garage(Vehicle vehicle) {}

  static class Account {
    public String owner = "Ada";
    int balance;
  }

  @JsonInclude(JsonInclude.Include.NON_NULL)
  static class Rollout {
    public Integer percent = 100;
    public List<String> tags = new ArrayList<>();
    public String note;
  }

  static class OneWay {
    String content;

    public String getTitle() {
      return content;
    }

    public void setHeading(String heading) {
      content = heading;
    }
  }

  @JsonIgnoreProperties("cached")
  static class Ordinary {
    static final AtomicInteger INSTANCES = new AtomicInteger();

    final Object mutex = new Object();
    final ReentrantLock lock = new ReentrantLock();
    final int serial = INSTANCES.incrementAndGet();
    transient int hash;
    String cached;
    String secret;

    @JsonProperty(access = JsonProperty.Access.READ_ONLY)
    public String shown;

    public ZonedDateTime at = ZonedDateTime.parse("2026-03-01T09:00+01:00[Europe/Paris]");
    @JsonManagedReference public List<Child> children = new ArrayList<>();

    @JsonIgnore
    public String getSecret() {
      return secret;
    }

    @JsonIgnore
    public int getSerial() {
      return serial;
    }

    public long getNow() {
      return System.nanoTime();
    }
  }

  static class Child {
    public int age;
    @JsonBackReference public Ordinary parent;
  }

  static class Renamed {
    String stored;

    public String getName() {
      return stored;
    }

    public void setName(String name) {
      stored = name;
    }
  }

  static final class WriteOnly {
    private final String first;
    private final String last;

    private WriteOnly(String first, String last) {
      this.first = first;
      this.last = last;
    }

    public String getFullName() {
      return first + " " + last;
    }
  }

  private static void assertRejected(Json json, Object value, String... parts) {
    assertThatThrownBy(() -> json.encode(Map.of("outer", List.of(value))))
        .isInstanceOf(InvalidArgumentException.class)
        .hasMessageContaining("[\"outer\"]")
        .hasMessageContainingAll(parts);
  }

  @EachCodec
  void subclassInAFieldOfItsBaseClassIsRejected(Json json) {
    var kennel = new Kennel(List.of(new Animal(), new Dog()), null, null);
    assertRejected(json, kennel, "animals[1]", "@JsonTypeInfo");
  }

  @EachCodec
  void subclassesThatLoseNothingAreStored(Json json) {
    assertThat(json.encode(new Kennel(List.of(new Stray()), new Dog(), new Dog())))
        .contains("tricks");
    assertThat(json.encode(new Garage(new Car()))).contains("doors");
    assertThat(json.encode(List.of(new Dog()))).contains("tricks");
  }

  @EachCodec
  void hiddenFieldIsRejectedOnlyIfItIsSet(Json json) {
    var account = new Account();
    assertThat(json.encode(account)).isEqualTo("{\"owner\":\"Ada\"}");
    account.balance = 5;
    assertRejected(json, account, "balance", "@JsonIgnore");
  }

  @EachCodec
  void omittedMemberIsRejectedOnlyIfItHasAnotherDefault(Json json) {
    var rollout = new Rollout();
    rollout.tags = null;
    assertThat(json.encode(rollout)).isEqualTo("{\"percent\":100}");
    rollout.percent = null;
    assertRejected(json, rollout, "percent", "@JsonInclude");
  }

  @EachCodec
  void oneWayNameIsRejected(Json json) {
    var value = new OneWay();
    value.setHeading("a");
    assertRejected(json, value, "content");
  }

  @EachCodec
  void ordinaryClassesAreStoredWithoutBeingDecoded(Json json) {
    var value = new Ordinary();
    value.hash = 1;
    value.cached = "a";
    value.secret = "b";
    value.shown = "c";
    value.children.add(new Child());
    value.children.getFirst().parent = value;

    json.encode(value);
    int instances = Ordinary.INSTANCES.get();
    assertThat(json.encode(value)).contains("now", "shown").doesNotContain("secret", "cached");
    assertThat(Ordinary.INSTANCES).hasValue(instances);
  }

  @EachCodec
  void renamedFieldsAndWriteOnlyClassesAreStored(Json json) {
    var renamed = new Renamed();
    renamed.setName("Ada");
    assertThat(json.encode(List.of(renamed, new WriteOnly("Ada", "King"))))
        .isEqualTo("[{\"name\":\"Ada\"},{\"fullName\":\"Ada King\"}]");
  }
}
