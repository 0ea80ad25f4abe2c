package io.github.kvstore.spring;

import java.util.List;
import org.springframework.boot.context.properties.bind.AbstractBindHandler;
import org.springframework.boot.context.properties.bind.BindContext;
import org.springframework.boot.context.properties.bind.BindHandler;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.core.convert.ConverterNotFoundException;

/**
 * Uses the default properties if a variable is named just {@code KVSTORE} and no property is set.
 * Boot would try to convert the variable's text to {@link KvProperties}, and fail.
 */
final class DefaultsBindHandler extends AbstractBindHandler {
  DefaultsBindHandler(BindHandler parent) {
    super(parent);
  }

  @Override
  public Object onFailure(
      ConfigurationPropertyName name, Bindable<?> target, BindContext context, Exception error)
      throws Exception {
    if (error instanceof ConverterNotFoundException
        && target.getType().toClass() == KvProperties.class) {
      return new Binder(List.of()).bindOrCreate("kvstore", KvProperties.class);
    }
    return super.onFailure(name, target, context, error);
  }
}
