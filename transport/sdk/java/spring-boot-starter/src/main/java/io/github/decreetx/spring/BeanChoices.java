package io.github.decreetx.spring;

import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.env.Environment;
import org.springframework.util.Assert;
import org.springframework.util.PatternMatchUtils;

/**
 * The settings decree.included-KIND and decree.excluded-KIND. The starter makes some beans follow transactions without being asked,
 * which is right for one application and wrong for another. It therefore warns of each such bean until one of the two lists has it.
 * It is safe for concurrent use.
 */
final class BeanChoices {
    private final String includedSetting;
    private final String excludedSetting;
    /** These can be patterns, because an application may generate the names of the beans that it creates later. */
    private final List<String> included;
    private final List<String> excluded;
    /** The exclusions that apply because the setting is absent. A value would replace them. */
    private final List<String> defaults;
    private final ConfigurableListableBeanFactory beans;
    private final Set<String> announced = ConcurrentHashMap.newKeySet();

    BeanChoices(String kind, List<String> defaultExclusions, Environment environment, ConfigurableListableBeanFactory beans) {
        this.beans = beans;
        includedSetting = "decree.included-" + kind;
        excludedSetting = "decree.excluded-" + kind;
        included = Binder.get(environment).bind(includedSetting, String[].class).map(List::of).orElse(List.of());
        var exclusions = Binder.get(environment).bind(excludedSetting, String[].class).map(List::of);
        excluded = exclusions.orElse(List.of());
        defaults = exclusions.isBound() ? List.of() : defaultExclusions.stream().filter(bean -> !included.contains(bean)).toList();
        excluded.forEach(bean -> Assert.state(!included.contains(bean),
                "The bean \"" + bean + "\" is in both " + includedSetting + " and " + excludedSetting + ". Remove it from one of them."));
    }

    boolean isExcluded(String bean) {
        return excluded.contains(bean) || defaults.contains(bean);
    }

    /** A pattern does not count, because it may be meant only for the beans that are not excluded. */
    boolean isIncludedByName(String bean) {
        return included.contains(bean);
    }

    /** Warns once that the starter changes a bean, unless the application has accepted that. The change consists of whole sentences. */
    void announce(String bean, String change) {
        if (included.stream().noneMatch(pattern -> PatternMatchUtils.simpleMatch(pattern, bean)) && announced.add(bean)) {
            String others = defaults.stream().filter(this::exists).map(name -> ", together with the default " + name).collect(Collectors.joining());
            LogFactory.getLog(BeanChoices.class).warn("decree changes the bean \"" + bean + "\". " + change + " To accept the change, add "
                    + bean + " to " + includedSetting + ". To leave the bean unchanged, add it to " + excludedSetting + others + "."
                    + unknownNames());
        }
    }

    /**
     * Returns a sentence for each listed name that is not a bean's. It belongs in a message about a bean that neither list has, since
     * such a name is otherwise harmless: its bean may be created later, or only in another profile.
     */
    String unknownNames() {
        return Stream.concat(included.stream().filter(name -> !name.contains("*")), excluded.stream()).filter(name -> !exists(name))
                .map(name -> " " + (excluded.contains(name) ? excludedSetting : includedSetting) + " lists \"" + name
                        + "\", but no bean has that name.").collect(Collectors.joining());
    }

    /** An alias does not count, because the lists are compared with the names under which beans are created. */
    private boolean exists(String bean) {
        return beans.containsBeanDefinition(bean) || beans.containsSingleton(bean);
    }
}
