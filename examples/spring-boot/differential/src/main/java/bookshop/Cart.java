package bookshop;

import jakarta.annotation.PreDestroy;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.List;
import org.springframework.stereotype.Component;
import org.springframework.web.context.annotation.SessionScope;

@Component
@SessionScope
class Cart implements Serializable {
  private final List<String> titles = new ArrayList<>();

  public void add(String title) {
    titles.add(title);
  }

  public List<String> titles() {
    return List.copyOf(titles);
  }

  @PreDestroy
  public void release() {
    titles.clear();
  }
}
