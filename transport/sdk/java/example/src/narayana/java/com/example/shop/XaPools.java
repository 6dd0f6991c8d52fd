package com.example.shop;

import com.arjuna.ats.jbossatx.jta.RecoveryManagerService;
import io.agroal.narayana.NarayanaTransactionIntegration;
import io.agroal.springframework.boot.AgroalDataSource;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.stereotype.Component;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Connects Agroal's XA pools to Narayana. Agroal's starter does this only for an application with a single DataSource. */
@Component
record XaPools(BeanFactory beans) implements BeanPostProcessor {
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof AgroalDataSource pool) {
            JtaTransactionManager jta = beans.getBean(JtaTransactionManager.class);
            pool.setJtaTransactionIntegration(new NarayanaTransactionIntegration(jta.getTransactionManager(),
                    jta.getTransactionSynchronizationRegistry(), name, false, beans.getBean(RecoveryManagerService.class)));
        }
        return bean;
    }
}
