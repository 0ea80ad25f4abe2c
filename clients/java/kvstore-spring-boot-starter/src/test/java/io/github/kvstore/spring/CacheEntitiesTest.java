package io.github.kvstore.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import jakarta.persistence.CascadeType;
import jakarta.persistence.ElementCollection;
import jakarta.persistence.Entity;
import jakarta.persistence.FetchType;
import jakarta.persistence.Id;
import jakarta.persistence.ManyToOne;
import jakarta.persistence.OneToMany;
import java.io.IOException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import org.hibernate.Hibernate;
import org.hibernate.cfg.Configuration;
import org.junit.jupiter.api.Test;

class CacheEntitiesTest {
  @Entity(name = "Team")
  static class Team {
    @Id long id = 1;

    @ElementCollection(fetch = FetchType.EAGER)
    Set<String> tags = new HashSet<>();

    @OneToMany(mappedBy = "team", cascade = CascadeType.ALL)
    List<Player> players = new ArrayList<>();
  }

  @Entity(name = "Player")
  static class Player {
    @Id long id = 1;
    @ManyToOne Team team;
  }

  @Test
  void cachesEntitiesOnceTheirCollectionsAreLoaded() throws IOException {
    var codec = new CacheCodec(List.of(getClass().getName()), getClass().getClassLoader(), null);
    var configuration =
        new Configuration()
            .addAnnotatedClass(Team.class)
            .addAnnotatedClass(Player.class)
            .setProperty("hibernate.connection.url", "jdbc:h2:mem:teams")
            .setProperty("hibernate.hbm2ddl.auto", "create");
    var player = new Player();
    player.team = new Team();
    player.team.tags.add("red");
    player.team.players.add(player);

    try (var database = configuration.buildSessionFactory();
        var session = database.openSession()) {
      database.inTransaction(writer -> writer.persist(player.team));
      Team proxy = session.getReference(Team.class, 1L);
      assertThatThrownBy(() -> codec.encode(proxy)).hasMessageContaining("Hibernate proxy");

      Team miss = Hibernate.unproxy(proxy, Team.class);
      assertThatThrownBy(() -> codec.encode(miss))
          .hasMessageContainingAll("field players", "not loaded");

      session.clear();
      Team loaded = session.find(Team.class, 1L);
      Hibernate.initialize(loaded.players);
      var hit = (Team) codec.decode(codec.encode(loaded));
      assertThat(hit.tags).containsExactly("red");
      assertThat(hit.players.get(0).team).isSameAs(hit);

      hit.tags.add("blue");
      database.inTransaction(writer -> writer.merge(hit));
      session.clear();
      assertThat(session.find(Team.class, 1L).tags).containsOnly("red", "blue");
    }
  }
}
